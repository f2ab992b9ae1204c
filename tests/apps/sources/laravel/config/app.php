<?php
$provider = fn ($name) => "Illuminate\\$name\\{$name}ServiceProvider";
$names = ['Bus', 'Cache', 'Cookie', 'Database', 'Encryption', 'Filesystem', 'Queue', 'Session', 'Translation', 'View'];

return [
    'env' => env('APP_ENV', 'production'),
    'key' => env('APP_KEY'),
    'cipher' => 'AES-256-CBC',
    'providers' => [...array_map($provider, $names), Illuminate\Foundation\Providers\ConsoleSupportServiceProvider::class],
];
