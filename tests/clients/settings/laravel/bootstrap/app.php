<?php
class Hosts extends Illuminate\Http\Middleware\TrustHosts
{
    public function hosts()
    {
        return [env('SHOP_HOSTS', 'localhost')];
    }
}

class Kernel extends Illuminate\Foundation\Http\Kernel
{
    protected $middleware = [Hosts::class];
}

@mkdir(__DIR__ . '/cache');
$app = new Illuminate\Foundation\Application(dirname(__DIR__));
$app->singleton(Illuminate\Contracts\Http\Kernel::class, Kernel::class);
$app->singleton(Illuminate\Contracts\Console\Kernel::class, Illuminate\Foundation\Console\Kernel::class);
$app->booted(fn () => config([
    'database' => ['default' => 'main', 'connections' => ['main' => ['url' => 'sqlite:///data/shop.db']]],
    'filesystems' => ['default' => 'unused', 'disks' => [
        'unused' => ['driver' => 'local', 'root' => storage_path('app')],
        'public' => ['driver' => 'local', 'root' => base_path('data/uploads')],
    ]],
]));
return $app;
