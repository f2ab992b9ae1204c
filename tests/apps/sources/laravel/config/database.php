<?php
$connection = ['driver' => 'pgsql', 'url' => env('DATABASE_URL'), 'charset' => 'utf8', 'schema' => 'public'];

return ['default' => 'pgsql', 'migrations' => 'migrations', 'connections' => ['pgsql' => $connection]];
