# shellcheck shell=sh
probe_ruby() {
    probe "$1" ruby --version || return 1
    bundle=$(find_tool bundle) || { found="$found without Bundler" && return 1; }
}

ruby_check() {
    select_runtime ruby "ruby bundle bundler gem irb rake" probe_ruby "$@"
    ruby=${program:?} ruby_version=${version:?}
    [ -n "${prefix:-}" ] || return 0
    bundle=$prefix/bin/bundle
    [ -x "$bundle" ] || "$prefix/bin/gem" install --no-document --bindir "$prefix/bin" bundler -v '~> 2.3.0'
    launcher ruby bundle "$bundle"
    # Native extensions call the compiler by the name that it had when Ruby was built.
    for name in cc c++ cpp gcc g++ ar as ld nm ranlib strip pkg-config; do
        path=$(find_tool "$name") || continue
        for vendor in conda conda_cos6; do ln -sf "$path" "${work:?}/bin/$(uname -m)-$vendor-linux-gnu-$name"; done
    done
}

# Bundler insists on the Gemfile's patch level, but Debian and conda-forge have only a few.
accept_patch_level() {
    grep -q '^ruby[ (]' Gemfile || return 0
    "$bundle" platform 2>&1 | grep -q "but your Gemfile specified [~>= ]*${ruby_version%.*}\." || return 0
    warn "ignoring the patch level of Ruby in the Gemfile; using $ruby_version"
    sed -i 's/^ruby[ (]/# &/' Gemfile
    [ ! -f Gemfile.lock ] || sed -i '/^RUBY VERSION/,+2d' Gemfile.lock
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
    accept_patch_level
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
