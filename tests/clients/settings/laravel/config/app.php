<?php
return [
    'debug' => env('SHOP_DEBUG') !== 'no',
    'key' => env('SHOP_SECRET_KEY', 'committed'),
    'providers' => [Illuminate\Filesystem\FilesystemServiceProvider::class],
];
