<?php
// Prints Laravel's effective settings. Arguments: the web command, then the app's domains.
require 'vendor/autoload.php';
$app = require 'bootstrap/app.php';
$app->make(Illuminate\Contracts\Console\Kernel::class)->bootstrap();

$connection = config('database.connections.' . config('database.default'), []);
$connection = (new Illuminate\Support\ConfigurationUrlParser())->parseConfiguration($connection);

$patterns = [];
$kernel = $app->make(Illuminate\Contracts\Http\Kernel::class);
foreach ((fn () => $this->middleware)->call($kernel) as $class) {
    if (is_a($class, Illuminate\Http\Middleware\TrustHosts::class, true) && !$app->isLocal()) {
        $patterns = array_filter($app->make($class)->hosts());
    }
}
$isRejected = fn ($domain) => $patterns
    && !array_filter($patterns, fn ($pattern) => preg_match('{' . $pattern . '}i', $domain));

// Every new app has local disks, so only those that its code writes to count.
$uploads = [];
$disks = config('filesystems.disks', []);
$write = '/(?:Storage::(?:disk\([^)]*\)\s*->)?put|->store(?:Publicly|As)|file\([^)]*\)\s*->store'
    . '|->store\([\'"][\w\/-]*[\'"]\s*(?:,|\);))[^;]*/';
foreach ($app['files']->allFiles(array_filter(['app', 'routes'], 'is_dir')) as $file) {
    preg_match_all($write, $file->getContents(), $calls);
    foreach ($calls[0] as $call) {
        $isNamed = fn ($name) => strpos(strtr($call, '"', "'"), "'$name')") !== false;
        $name = current(array_filter(array_keys($disks), $isNamed)) ?: config('filesystems.default');
        if (($disks[$name]['driver'] ?? '') === 'local') {
            $uploads[$name] = $disks[$name]['root'];
        }
    }
}

echo "\nrung-settings:", json_encode([
    'database' => isset($connection['driver'])
        ? ['engine' => $connection['driver'], 'name' => (string) ($connection['database'] ?? '')]
        : null,
    'debug' => (bool) config('app.debug'),
    'secret_key' => (string) config('app.key'),
    'sources' => ['config/app.php', '.env.example'],
    'rejected_domains' => array_values(array_filter(array_slice($argv, 2), $isRejected)),
    'uploads' => array_values($uploads),
], JSON_INVALID_UTF8_SUBSTITUTE), "\n";
