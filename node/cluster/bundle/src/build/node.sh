# shellcheck shell=sh
export npm_config_audit=false npm_config_fund=false npm_config_update_notifier=false

probe_node() {
    probe "$1" node --version || return 1
    # Debian packages npm separately.
    for name in npm ${managers%%@*}; do find_tool "$name" >/dev/null && return; done
    found="$found without npm"
    return 1
}

# node_check MANAGERS REQUIREMENT...: MANAGERS are npm packages with versions.
node_check() {
    managers=$1
    shift
    # Node.js 16 rejects this option, so an app that sets it has no use for an old version.
    case ${NODE_OPTIONS:-} in *openssl-legacy-provider*)
        wanted=$1 ranges=$2
        while [ "$3" != "$ranges" ]; do shift; done
        shift 2
        set -- "$wanted" "$ranges" "$@"
        ;;
    esac
    select_runtime nodejs "node npm npx" probe_node "$@"
    node_version=${version:?}
    if [ -n "${prefix:-}" ]; then
        npm=$prefix/bin/npm
        # node-gyp would download the headers.
        export npm_config_nodedir="$prefix"
        # Unlike the official builds, these may use OpenSSL 3, which disables webpack 4's MD4.
        if satisfies "$version" 0:17000000 && [ -e "$prefix/lib/libcrypto.so.3" ]; then
            write_file "$prefix/ssl/openssl.cnf" 'nodejs_conf = init' 'openssl_conf = init' \
                '[init]' 'providers = providers' '[providers]' 'default = on' 'legacy = on' '[on]' 'activate = 1'
        fi
    else
        npm=$(find_tool npm) || npm=npm
        headers=$(dirname "$(dirname "$(readlink -f "${program:?}")")")
        if [ -f "$headers/include/node/uv.h" ]; then export npm_config_nodedir="$headers"; fi
    fi
    for package in $managers; do node_manager "$package"; done
}

node_retry() {
    retry_with nodejs newer 'requires Node\.js|Node\.js version .* required|minimum Node\.js version|is not supported by|ERR_REQUIRE_ESM|ERR_UNKNOWN_BUILTIN_MODULE|required: \{ node: .(>= ?|\^)2[0-9]' 22 24 ||
        retry_with nodejs older 'ERR_OSSL_EVP_UNSUPPORTED|envelope routines::unsupported|ERR_PACKAGE_PATH_NOT_EXPORTED|gyp ERR! build error|Node Sass does not yet support' 16 12 ||
        retry_with nodejs older 'primordials is not defined' 10
}

has_version() {
    case $(version_of "$1" --version). in "$2".*) ;; *) return 1 ;; esac
}

# node_manager PACKAGE@VERSION: puts it on PATH, and installs it if the node lacks that version.
node_manager() {
    name=${1%@*} settings=
    case $name in
    yarn) settings=YARN_IGNORE_ENGINES=true ;;
    # Plug'n'Play would need Yarn's cache at run time.
    @yarnpkg/*) name=yarn settings=YARN_NODE_LINKER=node-modules ;;
    pnpm)
        settings=pnpm_config_verify_deps_before_run=false
        # Also for the app's own scripts. Hard links would let them change the cached files.
        for scope in npm pnpm; do
            export "${scope}_config_store_dir=$RUNG_CACHE/pnpm" "${scope}_config_package_import_method=copy"
        done
        ;;
    esac
    prefix=${runtime:?}/$name
    tool=$prefix/node_modules/.bin/$name
    if [ "$(cat "$prefix/.rung-key" 2>/dev/null)" != "$1" ]; then
        remove_tool "$name"
        if path=$(find_tool "$name") && has_version "$path" "${1##*@}"; then
            tool=$path
        else
            printf 'Installing %s\n' "$1"
            create_runtime_directory
            "$npm" install --loglevel error --no-save --prefix "$prefix" -- "$1"
            write_file "$prefix/.rung-key" "$1"
        fi
    fi
    launcher "$name" "$name" "$tool" "$settings"
    [ "$name" != bun ] || launcher bun bunx "${tool}x"
}

# `npm ci` would delete node_modules with its key file, so it only validates the lock file, and
# does so only for a directory that is not part of the source.
npm_install() {
    if [ ! -f node_modules/.rung-key ]; then
        "$manager" rebuild || return
    elif [ -f package-lock.json ] || [ -f npm-shrinkwrap.json ]; then
        "$manager" ci --dry-run --ignore-scripts --include=dev "$@" >/dev/null || return
        echo incomplete >node_modules/.rung-key
    fi
    "$manager" install --no-save --include=dev "$@"
}

# is_stale PATTERN: whether an install failed because package.json is ahead of the lock file.
is_stale() {
    grep -Eq "$1" "${work:?}/log" || return
    # Each format of lock files repeats the ranges of package.json.
    names=$(cat ./*lock* npm-shrinkwrap.json 2>/dev/null | node -e '
        const lock = fs.readFileSync(0, "utf8").replace(/["\x27]|\s+specifier:/g, ""), own = require("./package.json");
        const isLocked = ([name, range]) => [": ", "@"].some(it => lock.includes(name + it + range));
        console.log(Object.entries({ ...own.dependencies, ...own.devDependencies }).filter(it => !isLocked(it)).map(it => it[0]).join(", "))') || names=
    warn "the lock file does not match package.json, so the build resolves ${names:-the differing packages}; update and commit it"
}

with_npm() {
    if satisfies "$manager_version" 0:7000000; then
        "$manager" install --no-save --production=false
    elif ! npm_install; then
        # Before version 7, npm neither installed nor locked peer dependencies.
        grep -Eq 'code (ERESOLVE|EUSAGE)' "${work:?}/log"
        warn "retrying with --legacy-peer-deps"
        if npm_install --legacy-peer-deps; then return; fi
        "$manager" ci --dry-run --ignore-scripts --include=dev --legacy-peer-deps >/dev/null 2>&1 && return 1
        is_stale 'are in sync|with an existing package-lock'
        write_file node_modules/.rung-key incomplete
        "$manager" install --no-save --include=dev ||
            "$manager" install --no-save --include=dev --legacy-peer-deps
    fi
}

with_bun() (
    # shellcheck disable=SC2030 # Only the installation runs in development mode.
    export NODE_ENV=development BUN_INSTALL_CACHE_DIR="$RUNG_CACHE/bun"
    if [ -f bun.lock ] || [ -f bun.lockb ]; then
        if "$manager" install --backend copyfile --frozen-lockfile; then return; fi
        is_stale 'lockfile is frozen'
    fi
    "$manager" install --backend copyfile
)

with_pnpm() {
    set -- install --prod=false
    if [ -f pnpm-lock.yaml ]; then
        if CI=true "$manager" "$@" --frozen-lockfile; then return; fi
        is_stale 'ERR_PNPM_(OUTDATED_LOCKFILE|LOCKFILE_CONFIG_MISMATCH)'
    fi
    CI=true "$manager" "$@" --no-frozen-lockfile
}

with_yarn() {
    set -- install --production=false --non-interactive
    if "$manager" "$@" --frozen-lockfile; then return; fi
    is_stale 'lockfile needs to be updated'
    "$manager" "$@" --pure-lockfile
}

with_yarn_berry() {
    unset YARN_CACHE_FOLDER
    if [ -f yarn.lock ]; then set -- --immutable; fi
    "$manager" install "$@"
}

# node_install NAME FUNCTION once|always SCRIPT...: the scripts are the app's install
# hooks. They may read the source, so they also run when the dependencies are reused.
node_install() {
    # The app's own node_modules/.bin may have another version, and is about to be replaced.
    manager=$(PATH=$work/bin:$runtime/bin command -v "$1") || manager=$npm
    manager_version=$(version_of "$manager" --version)
    if ! is_current node_modules "$node_version $manager_version"; then
        begin_install node_modules
    elif [ "$3" = once ]; then
        report_reuse node_modules
        shift 3
        for script; do "$manager" run "$script"; done
        return
    else
        echo incomplete >node_modules/.rung-key
    fi
    "$2"
    finish_install node_modules
}

prisma_generate() (
    placeholder_database
    if [ -x node_modules/.bin/prisma ]; then node_modules/.bin/prisma generate; fi
)

node_build() {
    # shellcheck disable=SC2031
    NODE_ENV=${NODE_ENV:-production} "$manager" run "$1"
}
