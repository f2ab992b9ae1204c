# shellcheck shell=sh
# Imports during the build must not change .venv.
export PYTHONDONTWRITEBYTECODE=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_INPUT=1
export UV_LINK_MODE=copy UV_PYTHON_DOWNLOADS=never
if [ -n "${PIP_INDEX_URL:-}" ] && [ -z "${UV_DEFAULT_INDEX:-}${UV_INDEX_URL:-}" ]; then
    export UV_DEFAULT_INDEX="$PIP_INDEX_URL"
fi

# python_check WANTED RANGES: selects python3 if it fits, or else the newest python3.N that does.
python_check() {
    found=
    for name in python3 $(seq -f python3.%g 30 -1 7); do
        python=$(find_tool "$name") || continue
        python_version=$(version_of "$python" --version)
        [ -n "$python_version" ] || continue
        if satisfies "$python_version" "$2"; then
            printf 'Using %s %s\n' "$python" "$python_version"
            uv=$(find_tool uv) || uv=
            return
        fi
        case $found in *"$python_version ("*) continue ;; esac
        found="${found:+$found, }$python_version ($python)"
    done
    require_tool python3 python3-venv >/dev/null
    wrong_version "$1" "${found:-no Python that runs as the user of the app}"
}

create_venv() {
    "$python" -c 'import ensurepip' 2>/dev/null || fail "$python cannot create virtual environments" \
        "Install its venv module on the web and worker nodes (Debian: apt-get install python3-venv)."
    "$python" -m venv "$1"
}

# python_tool NAME: sets $tool to the node's program, or else installs it into the cache.
python_tool() {
    if tool=$(find_tool "$1"); then return; fi
    tool=$RUNG_CACHE/tools/$1/bin/$1
    if ! "$tool" --version >/dev/null 2>&1; then
        printf 'This node has no %s; installing it into the build cache\n' "$1"
        rm -rf "$RUNG_CACHE/tools/$1"
        create_venv "$RUNG_CACHE/tools/$1"
        "$RUNG_CACHE/tools/$1/bin/python" -m pip install --quiet "$1"
    fi
}

pip_install() {
    if [ -n "$uv" ]; then
        "$uv" pip install --python .venv/bin/python "$@"
    else
        # Without PEP 517, an editable install keeps its metadata outside .venv.
        PIP_USE_PEP517=1 .venv/bin/python -m pip install --no-compile --progress-bar off "$@"
    fi || fail "the packages cannot be installed; the installer's output is above" \
        "This build used Python $python_version. To use another, name it in .python-version."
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

from_poetry_lock() {
    python_tool poetry
    VIRTUAL_ENV=$PWD/.venv "$tool" install --no-interaction --no-root --only main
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
    xargs -0 -r -n 500 -P 4 .venv/bin/python -W ignore -m compileall -qq "$@" || true
}

# python_install MODE COMMAND...: COMMAND installs the dependencies, MODE the project itself.
python_install() {
    mode=$1
    shift
    if [ "$1" = from_uv_lock ]; then
        python_tool uv
        uv=$tool
    fi
    if is_current .venv "$python $python_version ${uv:+uv}"; then
        report_reuse .venv
        case $mode in none | editable) return ;; esac
        echo incomplete >.venv/.rung-key
        install_project "$mode" --no-deps --force-reinstall
    else
        begin_install .venv
        if [ -n "$uv" ]; then "$python" -m venv --without-pip .venv; else create_venv .venv; fi
        if [ "$1" = from_package ]; then
            install_project "$mode"
        else
            "$@"
            install_project "$mode" --no-deps
        fi
    fi
    find .venv/lib -name '*.py' -print0 | compile_bytecode --invalidation-mode checked-hash
    finish_install .venv
}

python_compile() {
    find_source . -name '*.py' -print0 | compile_bytecode -f --invalidation-mode checked-hash
}

django_collectstatic() (
    placeholder_database
    export SECRET_KEY="${SECRET_KEY:-placeholder}" DJANGO_SECRET_KEY="${DJANGO_SECRET_KEY:-placeholder}"
    .venv/bin/python "$1" collectstatic --noinput || fail "collectstatic failed" \
        "A build has no database, and reads only the secrets that [build] env lists."
)
