# shellcheck shell=sh
ruby_check() {
    ruby=$(require_tool ruby ruby)
    check_version "$1" "$2" "$ruby" --version
    ruby_version=${version:?}
    bundle=$(require_tool bundle ruby-bundler)
}

# bundler_setting NAME [VALUE]: sets or removes a setting in the file that Bundler also reads at
# run time.
bundler_setting() {
    mkdir -p .bundle
    [ -s .bundle/config ] || echo --- >.bundle/config
    settings=$(sed "/^$1:/d" .bundle/config)
    printf '%s\n' "$settings" ${2:+"$1: \"$2\""} >.bundle/config
}

reuse_gems() {
    [ -f Gemfile.lock ] || cp .gems/Gemfile.lock Gemfile.lock || return 1
    [ ! -f .gems/system ] || bundler_setting BUNDLE_PATH
    "$bundle" check >/dev/null 2>&1
}

# Debian's gems are visible only without BUNDLE_PATH, so an app uses either them or its own.
use_system_gems() {
    echo "Bundler could not install the gems; trying those installed on this node"
    bundler_setting BUNDLE_PATH
    "$bundle" check || fail "the gems can be neither installed nor found on this node" \
        "Correct the first error above, or commit the gems with 'bundle cache'."
    echo "Using this node's gems. List their system packages in [build] packages."
    : >.gems/system
}

ruby_install() {
    bundler_setting BUNDLE_PATH .gems
    grep -q '^BUNDLE_WITHOUT:' .bundle/config || bundler_setting BUNDLE_WITHOUT development:test
    locked=
    if [ -f Gemfile.lock ]; then
        locked=true
        bundler_setting BUNDLE_FROZEN true
    fi
    if is_current .gems "$ruby $ruby_version" && reuse_gems; then
        report_reuse .gems
        return
    fi
    [ -n "$locked" ] || rm -f Gemfile.lock
    bundler_setting BUNDLE_PATH .gems
    begin_install .gems
    BUNDLE_GLOBAL_GEM_CACHE=true "$bundle" install --jobs 4 || use_system_gems
    cp Gemfile.lock .gems/Gemfile.lock
    finish_install .gems
}

# rails_assets postgres|other
rails_assets() (
    if [ "$1" = postgres ]; then placeholder_database; fi
    [ -n "${DATABASE_URL:-}" ] || unset DATABASE_URL
    export RAILS_ENV="${RAILS_ENV:-production}" SECRET_KEY_BASE="${SECRET_KEY_BASE:-placeholder}"
    "$bundle" exec rake assets:precompile || fail "assets:precompile failed" \
        "A build has no database, and reads only the secrets that [build] env lists."
)
