<?php
return ['default' => 'sync', 'failed' => ['driver' => 'null'], 'connections' => ['sync' => ['driver' => 'sync']]];
