# shellcheck shell=sh
probe_php() { probe "$1" php --version; }

php_check() {
    select_runtime php php probe_php "$@"
    php=${program:?} php_version=${version:?}
    [ -n "${prefix:-}" ] || return 0
    # conda-forge has no php-fpm, so `[web] document_root` uses this FastCGI server.
    launcher php rung-php-cgi "$prefix/bin/php-cgi"
    write_file "$prefix/lib/php.ini" 'error_reporting = E_ALL & ~E_DEPRECATED' 'memory_limit = 512M' \
        'expose_php = Off' 'zend.assertions = -1' 'output_buffering = 4096'
}

# Debian's Composer names the node's PHP in its first line, and finds its libraries by include_path.
run_composer() {
    composer=$(find_tool composer || ls composer.phar 2>/dev/null || require_tool composer composer)
    if head -n 1 "$composer" | grep -q php; then
        "$php" -d include_path=.:/usr/share/php "$composer" "$@"
    else
        "$composer" "$@"
    fi
}

# Composer runs even when vendor is current. It then downloads nothing, but updates the class map
# and runs the app's scripts and plugins, which write outside vendor.
php_install() {
    if [ -f vendor/autoload.php ] && [ ! -f vendor/.rung-key ] && [ ! -f composer.lock ]; then
        echo "The source contains vendor and no composer.lock; using it as it is"
        return
    fi
    if is_current vendor "$php $php_version"; then
        report_reuse vendor
        if [ ! -f composer.lock ] && [ -f vendor/.rung-lock ]; then cp vendor/.rung-lock composer.lock; fi
    else
        begin_install vendor
    fi
    (
        placeholder_database
        run_composer install --no-dev --no-interaction --no-progress --optimize-autoloader
    )
    if [ -f composer.lock ]; then cp composer.lock vendor/.rung-lock; fi
    finish_install vendor
}
