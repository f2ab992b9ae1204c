# shellcheck shell=sh
php_check() {
    php=$(require_tool php php-cli)
    check_version "$1" "$2" "$php" --version
    php_version=${version:?}
    composer=$(require_tool composer composer)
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
        "$composer" install --no-dev --no-interaction --no-progress --optimize-autoloader
    )
    if [ -f composer.lock ]; then cp composer.lock vendor/.rung-lock; fi
    finish_install vendor
}
