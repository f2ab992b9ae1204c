# shellcheck shell=sh
# Imports during the build must not change .venv.
export PYTHONDONTWRITEBYTECODE=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_INPUT=1
export UV_LINK_MODE=copy UV_PYTHON_DOWNLOADS=never
if [ -n "${PIP_INDEX_URL:-}" ] && [ -z "${UV_DEFAULT_INDEX:-}${UV_INDEX_URL:-}" ]; then
    export UV_DEFAULT_INDEX="$PIP_INDEX_URL"
fi

# Selects python3 if it fits, or else the newest python3.N that does.
probe_python() {
    for name in python3 $(seq -f python3.%g 30 -1 7); do
        probe "$1" "$name" --version || continue
        if find_tool uv >/dev/null || "${program:?}" -I -c 'import ensurepip' 2>/dev/null; then return; fi
        found="${found% without*} without venv (Debian: apt-get install python3-venv)"
    done
    return 1
}

# Packing drops the file times by which the standard library's bytecode is validated.
prepare_python() {
    if [ -x "${prefix:?}/bin/python2" ]; then "$prefix/bin/python" -m pip install --quiet virtualenv; fi
    "$prefix/bin/python" -I -m compileall -qq -f -j 4 --invalidation-mode checked-hash \
        -x '/(site-packages|tests?|idlelib|lib2to3|tkinter|turtledemo)/' \
        "$prefix/lib/$(basename "$(readlink -f "$prefix/bin/python")")" 2>/dev/null || true
}

# python_check TOOLS REQUIREMENT...
python_check() {
    tools=$1
    shift
    select_runtime python "python python3" probe_python "$@"
    python=$program python_version=${version:?}
    uv=$(find_tool uv) || uv=
    # Packages for old versions of Python often need the setuptools that comes with them.
    if satisfies "$version" 0:3008000; then legacy=true uv=''; else legacy=''; fi
    for name in $tools; do python_tool "$name"; done
}

python_retry() {
    retry_with python newer 'requires a different [Pp]ython|require a different python|does not satisfy Python|requires Python >' 3.12 3.14 && return
    ! grep -Eq '(pg|mysql|mariadb)_config.* not found|valid pkg-config name' "${work:?}/log" &&
        retry_with python older "Failed (to build|building)|subprocess-exited-with-error|Cannot import 'setuptools|from 'collections'|module '(collections|inspect)' has no|No module named '(distutils|imp|cgi|pkg_resources)'" 3.8 3.6
}

create_venv() {
    case $python_version in
    2.*) "$python" -m virtualenv --quiet .venv ;;
    *) "$python" -m venv ${uv:+--without-pip} .venv ;;
    esac
    # An old pip does not recognize current wheels.
    [ -z "$legacy" ] || .venv/bin/python -m pip install --quiet --upgrade 'pip<23' wheel
}

# python_tool NAME: puts a package manager on PATH, and installs it if the node lacks it. At run
# time it uses .venv as it is.
python_tool() {
    prefix=${runtime:?}/$1
    if ! tool=$(find_tool "$1"); then
        tool=$prefix/bin/$1
        if [ "$(cat "$prefix/.rung-key" 2>/dev/null)" != "$python $python_version" ]; then
            printf 'Installing %s\n' "$1"
            remove_tool "$1"
            create_runtime_directory
            # The versions that read current lock files need a recent Python.
            { satisfies "$python_version" 0:3010000 && "$(find_tool python3)" -m venv "$prefix"; } >/dev/null 2>&1 ||
                "$python" -m venv --clear "$prefix"
            "$prefix/bin/python" -m pip install --quiet "$1"
            write_file "$prefix/.rung-key" "$python $python_version"
        fi
    fi
    case $1 in
    uv) uv=$tool settings="UV_NO_SYNC=1 UV_PYTHON_DOWNLOADS=never" ;;
    poetry) poetry=$tool settings=POETRY_VIRTUALENVS_IN_PROJECT=true ;;
    *) settings=PIPENV_VENV_IN_PROJECT=1 ;;
    esac
    launcher "$1" "$1" "$tool" "$settings"
}

# keep_packages KEY: the packages of the current release are kept while KEY stays the same.
keep_packages() {
    packages_key=$1
    sed -n "s/^packages $1 //p" "$work/previous" | tr ' ' '\n' | grep . >"$work/kept" || true
}

installed_packages() {
    find .venv/lib/*/site-packages -maxdepth 1 -name '*.dist-info' | LC_ALL=C sort |
        sed -E 's|.*/([^-]*)-(.*)\.dist-info|\1==\2|' | grep -Ev '^(pip|setuptools|wheel)=' || true
}

try_install() {
    if [ -s "$work/kept" ]; then
        echo "Installing the package versions of the current release"
        if run_installer -c "$work/kept" "$@" >"$work/attempt" 2>&1; then cat "$work/attempt" && return; fi
        warn "those versions cannot be installed, so they are resolved again"
        : >"$work/kept"
    fi
    run_installer "$@"
}

repairs_pins() {
    grep -qx repair-pins "$work/record"
}

run_installer() {
    if [ -n "$uv" ]; then
        "$uv" pip install --python .venv/bin/python "$@"
    elif [ -n "$legacy" ]; then
        .venv/bin/python -m pip install --progress-bar off --prefer-binary "$@"
    else
        # Without PEP 517, an editable install keeps its metadata outside .venv.
        PIP_USE_PEP517=1 .venv/bin/python -m pip install --no-compile --progress-bar off "$@"
    fi
}

pip_install() {
    try_install "$@" || report_failed_install
}

report_failed_install() {
    fail "the packages cannot be installed; the installer's output is above" \
        "This build used Python $python_version. To use another, name it in .python-version."
}

# Some authors replace a release with a post-release, which corrects only its packaging.
with_post_release() {
    pin=$(sed -En 's/.* requirement ([A-Za-z0-9_-]+==([0-9.]+)) \(from versions:.* \2(\.post[0-9]+).*/\1\3/p' "$work/log" | tail -n 1)
    [ -n "$pin" ] || return 1
    warn "${pin%.post*} is no longer published; using $pin"
    as_ascii "$1" | sed "s/^${pin%.post*}/$pin/I" >"$1.post"
    try_install -r "$1.post" && rm "$1.post"
}

# Windows shells write UTF-16.
as_ascii() {
    tr -d '\000\r\376\377' <"$1"
}

# `pip freeze` also records environments whose versions contradict each other. The last install
# names no versions, so it keeps the installed ones that fit.
from_file() {
    if try_install -r "$1"; then return; fi
    repairs_pins || report_failed_install
    if with_post_release "$1"; then return; fi
    grep -Eq 'ResolutionImpossible|No solution found' "$work/log" || report_failed_install
    pip_install --no-deps -r "$1"
    warn "the versions in ${1%.rung} conflict, so some are replaced; correct that file"
    as_ascii "$1" | sed '/^[^-]/s/^\([^;=]*\)==[^;]*/\1/' >"$1.names"
    pip_install -r "$1.names"
    rm "$1.names"
}

# Adds packages without changing the version of an installed one, or overwriting its module.
install_undeclared() {
    installed_packages >"$work/installed"
    as_ascii "$1" >"$1.missing"
    as_ascii "$1" | sed -n 's/.* # provides \([A-Za-z0-9_]*\)$/\1/p' | while read -r module; do
        for path in .venv/lib/*/site-packages/"$module" .venv/lib/*/site-packages/"$module.py"; do
            [ ! -e "$path" ] || sed -i "/ # provides $module\$/d" "$1.missing"
        done
    done
    try_install -c "$work/installed" -r "$1.missing" || warn "the packages in $1 cannot be installed"
    rm "$1.missing"
}

# from_pipfile PATH REQUIREMENTS GROUP...: an installer chooses freely among several indexes, so
# each group is first installed from its own. The hashes would not fit into this script.
from_pipfile() {
    origin=$1 requirements=$2
    shift 2
    for group; do
        printf '%s\n' "$group" | tee "$work/group" | .venv/bin/python -E -c '
import sys
del sys.path[0]
import json, re
lock = json.loads(open(sys.argv[1], "rb").read()) if sys.argv[1].endswith(".lock") else {}
for line in sys.stdin:
    entry = lock.get("default", {}).get(re.match(r"[\w.-]*", line).group(), {})
    print(" --hash=".join([line.strip()] + entry.get("hashes", [])))' "$origin" >"$work/hashed"
        (
            case $group in --index-url*) unset UV_DEFAULT_INDEX UV_INDEX_URL UV_INDEX UV_EXTRA_INDEX_URL ;; esac
            if try_install --no-deps -r "$work/hashed"; then exit; fi
            repairs_pins || report_failed_install
            warn "the files that $origin names cannot be installed; retrying without their hashes"
            try_install --no-deps -r "$work/group" || [ "${group#--index-url}" = "$group" ] || report_failed_install
        )
    done
    from_text "$origin" "$requirements"
}

# from_text PATH REQUIREMENTS: installs a converted copy of the file at PATH.
from_text() {
    printf '%s\n' "$2" >"$1.rung"
    from_file "$1.rung"
    rm "$1.rung"
}

from_list() {
    [ $# = 0 ] || pip_install -- "$@"
}

# Exporting lets the node's package mirror apply; `uv sync` would use the URLs in the lock file.
from_uv_lock() {
    "$uv" export --quiet --frozen --no-dev --no-emit-project --python "$python" \
        --output-file "$HOME/requirements.txt" >/dev/null
    pip_install -r "$HOME/requirements.txt"
}

from_poetry() {
    VIRTUAL_ENV=$PWD/.venv "$poetry" install --no-interaction --no-root --only main
}

# install_project MODE OPTION...
install_project() {
    case $1 in
    none) ;;
    wheel) shift && pip_install "$@" . ;;
    *) shift && pip_install "$@" -e . ;;
    esac
}

# Compiles the files whose names arrive on stdin. Packages contain templates that are not valid
# Python, so errors are ignored, as pip does.
compile_bytecode() {
    if satisfies "$python_version" 0:3007000; then return; fi
    xargs -0 -r -n 500 -P 4 .venv/bin/python -W ignore -m compileall -qq "$@" || true
}

# python_install MODE SERVERS COMMAND...: COMMAND installs the dependencies, MODE the project
# itself. SERVERS are programs that the app starts, but may not list as dependencies.
python_install() {
    mode=$1 servers=$2
    shift 2
    if is_current .venv "$python $python_version ${uv:+uv}"; then
        report_reuse .venv
        case $mode in none | editable) return ;; esac
        echo incomplete >.venv/.rung-key
        install_project "$mode" --no-deps --force-reinstall
    else
        begin_install .venv
        create_venv
        if [ "$1" = from_package ]; then
            install_project "$mode"
        else
            "$@"
            install_project "$mode" --no-deps
        fi
    fi
    [ ! -f rung-requirements.txt ] || install_undeclared rung-requirements.txt
    for server in $servers; do
        [ -x ".venv/bin/$server" ] || pip_install "${server%-serve}"
    done
    # Old packages import pkg_resources without declaring it, and new environments lack it.
    if grep -Eqs '^(import|from) pkg_resources' .venv/lib/*/site-packages/*/*.py &&
        ! .venv/bin/python -c 'import pkg_resources' 2>/dev/null; then
        (pip_install 'setuptools<81') || warn "packages that import pkg_resources will fail"
    fi
    find .venv/lib -name '*.py' -print0 | compile_bytecode --invalidation-mode checked-hash
    finish_install .venv
}

python_compile() {
    [ -z "${packages_key:-}" ] || echo "packages $packages_key $(installed_packages | xargs)" >"$work/packages"
    find_source . -name '*.py' -print0 | compile_bytecode -f --invalidation-mode checked-hash
}

# django_collectstatic MANAGE_PY [compress]
django_collectstatic() (
    placeholder_database
    export SECRET_KEY="${SECRET_KEY:-placeholder}" DJANGO_SECRET_KEY="${DJANGO_SECRET_KEY:-placeholder}"
    # Only for settings that require it: others may connect to Redis as soon as it is set.
    .venv/bin/python "$1" collectstatic --noinput || {
        grep -q REDIS_URL "$work/log" && warn "retrying with a placeholder for REDIS_URL" &&
            export REDIS_URL="${REDIS_URL:-redis://redis.invalid}" &&
            .venv/bin/python "$1" collectstatic --noinput
    } || fail "collectstatic failed" \
        "A build has no database, and reads only the secrets that [build] env lists."
    [ -z "${2:-}" ] || .venv/bin/python "$1" shell -c '
from django.conf import settings
from django.core.management import call_command, get_commands
if "compress" in get_commands() and settings.COMPRESS_OFFLINE:
    call_command("compress", force=True)'
)
