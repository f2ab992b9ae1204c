# shellcheck shell=sh
export npm_config_audit=false npm_config_fund=false npm_config_update_notifier=false

node_check() {
    node=$(require_tool node nodejs)
    check_version "$1" "$2" "$node" --version
    node_version=${version:?}
}

has_version() {
    case $(version_of "$1" --version). in "$2".*) ;; *) return 1 ;; esac
}

# node_manager NAME PACKAGE@VERSION: sets $manager, installing it into the cache if the node lacks
# that version. Any version of npm will do.
node_manager() {
    if [ "$1" = npm ]; then
        manager=$(require_tool npm npm)
    elif ! manager=$(find_tool "$1") || ! has_version "$manager" "${2##*@}"; then
        prefix=$RUNG_CACHE/tools/$1
        manager=$prefix/node_modules/.bin/$1
        if ! has_version "$manager" "${2##*@}"; then
            printf 'This node has no %s; installing it into the build cache\n' "$2"
            npm=$(require_tool npm npm)
            rm -rf "$prefix"
            "$npm" install --silent --no-save --prefix "$prefix" -- "$2"
        fi
        # Scripts call their package manager by name.
        PATH=$prefix/node_modules/.bin:$PATH
    fi
}

# `npm ci` would delete node_modules with its key file, so it only validates the lock file, and
# does so only for a directory that is not part of the source.
with_npm() {
    if [ ! -f node_modules/.rung-key ]; then
        "$manager" rebuild
    elif [ -f package-lock.json ] || [ -f npm-shrinkwrap.json ]; then
        "$manager" ci --dry-run --ignore-scripts --include=dev >/dev/null
        echo incomplete >node_modules/.rung-key
    fi
    "$manager" install --no-save --include=dev
}

# Hard links into the cache would let a build script change the cached files.
with_pnpm() {
    if [ -f pnpm-lock.yaml ]; then set -- --frozen-lockfile; fi
    CI=true "$manager" install --prod=false --store-dir "$RUNG_CACHE/pnpm" \
        --package-import-method copy "$@"
}

with_yarn() {
    "$manager" install --frozen-lockfile --production=false --non-interactive
}

# Plug'n'Play would need Yarn and its cache at run time.
with_yarn_berry() {
    unset YARN_CACHE_FOLDER
    export YARN_NODE_LINKER=node-modules
    if [ -f yarn.lock ]; then set -- --immutable; fi
    "$manager" install "$@"
}

# node_install NAME PACKAGE FUNCTION once|always SCRIPT...: the scripts are the app's install
# hooks. They may read the source, so they also run when the dependencies are reused.
node_install() {
    node_manager "$1" "$2"
    if ! is_current node_modules "$node_version $(version_of "$manager" --version)"; then
        begin_install node_modules
    elif [ "$4" = once ]; then
        report_reuse node_modules
        shift 4
        for script; do "$manager" run "$script"; done
        return
    else
        echo incomplete >node_modules/.rung-key
    fi
    "$3"
    finish_install node_modules
}

prisma_generate() (
    placeholder_database
    if [ -x node_modules/.bin/prisma ]; then node_modules/.bin/prisma generate; fi
)

node_build() {
    NODE_ENV=${NODE_ENV:-production} "$manager" run "$1"
}
