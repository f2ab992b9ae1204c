# shellcheck shell=sh
# The start of every build script. `set -e` does not apply inside a function that is called as a
# condition, so such functions handle their own errors.
set -e
: "${RUNG_CACHE:?}"

current_step=
step() {
    current_step=$1
    printf '==> %s\n' "$1"
    trap '[ $? = 0 ] || printf "The build step \"%s\" failed.\n" "$current_step" >&2' EXIT
}

warn() {
    printf 'warning: %s\n' "$1" >&2
}

fail() {
    printf 'error: %s\n' "$1" >&2
    printf '%s\n' "$2" >&2
    exit 1
}

# Prints the path of one of the node's programs. The app's directories come first in PATH, but
# they hold wrappers and the results of earlier builds.
find_tool() (
    IFS=:
    set -f
    for directory in $PATH; do
        case $directory in "$PWD"/* | "$HOME"/.rung-build/* | "$RUNG_CACHE"/* | [!/]* | '') continue ;; esac
        if [ -f "$directory/$1" ] && [ -x "$directory/$1" ]; then
            printf '%s\n' "$directory/$1"
            exit 0
        fi
    done
    exit 1
)

# require_tool PROGRAM DEBIAN_PACKAGE
require_tool() {
    find_tool "$1" || fail "the build needs $1, which is not on this node's PATH" \
        "Install it on the web and worker nodes (Debian: apt-get install $2), or set [build] command."
}

# Prints the first version number in a command's output. Java 8 calls itself 1.8, on stderr.
version_of() (
    output=$("$@" 2>/dev/null) || exit 0
    printf '%s\n' "${output:-$("$@" 2>&1)}" | sed -n -e 's/\x1b\[[0-9;]*m//g' \
        -e 's/^javac 1\.//; s/^javac [0-9]*$/&.0/' \
        -e 's/^[^0-9]*\([0-9][0-9]*\.[0-9][0-9.]*\).*/\1/p' | head -n 1
)

# satisfies VERSION RANGES, where each range is START:END and 3.11.2 counts as 3011002.
satisfies() (
    [ -n "$1" ] || exit 1
    IFS=. read -r major minor patch _ <<END
$1
END
    number=$((major * 1000000 + ${minor:-0} * 1000 + ${patch:-0}))
    for range in $2; do
        if [ "$number" -ge "${range%:*}" ] && [ "$number" -lt "${range#*:}" ]; then exit 0; fi
    done
    exit 1
)

create_directories() {
    for directory; do [ -L "$directory" ] || mkdir -p "./$directory"; done
}

# expect_page PATH fail|warn
expect_page() {
    [ -f "./$1" ] || "$2" "the build did not create $1" \
        "Set [static] dir to the build's output. Pages: $(find_source . -name index.html -print | head -n 5 | tr '\n' ' ')"
}

# find_source PATH ACTION...: runs find on the files below PATH, except installed dependencies.
find_source() (
    root=$1
    shift
    find -H "$root" \( -name .venv -o -name node_modules -o -name .gems -o -path ./vendor \
        -o -name .rung-runtime \) -prune -o -type f "$@"
)

# hash_inputs STEP_HASH PATH...: sets $inputs. Paths may be directories, or missing.
hash_inputs() {
    inputs=$1
    shift
    inputs=$inputs$(for path in "$@" /etc/os-release; do
        if [ -e "$path" ]; then find_source "$path" -exec sha256sum {} +; fi
    done | LC_ALL=C sort | sha256sum)
}

# An install step marks its directory with a key file. A directory without one belongs to the
# source and is never deleted.
remove_cached() {
    if [ -f "$1/.rung-key" ] && [ ! -L "$1" ]; then
        chmod -R u+w "$1"
        rm -rf "$1"
    fi
}

# is_current DIRECTORY TOOL_VERSIONS: whether the directory was installed from the same inputs.
is_current() {
    key=$(printf '%s\n' "$inputs" "$2" "$PWD" | sha256sum)
    [ "$(cat "$1/.rung-key" 2>/dev/null)" = "$key" ]
}

report_reuse() {
    printf 'Dependencies are unchanged; reusing %s\n' "$1"
}

# Marks the directory first, so that the next build removes an interrupted install.
begin_install() {
    remove_cached "$1"
    if [ -e "$1" ]; then
        printf '%s is part of the source; installing into it\n' "$1"
    else
        mkdir "$1"
        echo incomplete >"$1/.rung-key"
    fi
}

finish_install() {
    mkdir -p "$1"
    printf '%s\n' "$key" >"$1/.rung-key"
}

# Frameworks load their settings to build assets, although a build has no database.
placeholder_database() {
    export DATABASE_URL="${DATABASE_URL:-postgres://build:build@database.invalid/build}"
}

export XDG_CACHE_HOME="$RUNG_CACHE/xdg" PIP_CACHE_DIR="$RUNG_CACHE/pip" UV_CACHE_DIR="$RUNG_CACHE/uv"
export npm_config_cache="$RUNG_CACHE/npm"
export YARN_CACHE_FOLDER="$RUNG_CACHE/yarn" YARN_GLOBAL_FOLDER="$RUNG_CACHE/yarn-berry"
export BUNDLE_USER_CACHE="$RUNG_CACHE/bundler" COMPOSER_CACHE_DIR="$RUNG_CACHE/composer"
export GOCACHE="$RUNG_CACHE/go-build" GOMODCACHE="$RUNG_CACHE/go-mod" CARGO_HOME="$RUNG_CACHE/cargo"
# Go makes its module cache read-only by default, which would prevent eviction.
export GOFLAGS="-modcacherw${GOFLAGS:+ $GOFLAGS}"
# Packing drops file times. With this variable, Python validates bytecode by hash instead.
export SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-315532800}"
