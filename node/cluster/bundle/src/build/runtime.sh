# shellcheck shell=sh
# Language runtimes and package managers. Each has a prefix in $runtime, and launchers in
# $runtime/bin. Unchanged files are never rewritten, so that the layer is not packed again.
# $RUNG_RUNTIME is unset until every node of the cluster can run that layer.
runtime=${RUNG_RUNTIME:-$RUNG_CACHE/runtime}
work=$HOME/.rung-build
rm -rf "$work"
mkdir -p "$work/bin"
case :$PATH: in *":$runtime/bin:"*) ;; *) PATH=$runtime/bin:$PATH ;; esac
PATH=$work/bin:$PATH

# begin_record LINES: the record is described in resolved.rs.
begin_record() {
    if [ -f .rung-resolved ]; then mv .rung-resolved "$work/previous"; else : >"$work/previous"; fi
    printf '%s\n' "$1" >"$work/record"
    : >"$work/packages"
    sed -n 's/^ignore \([^ ]*\).*/Ignoring \1, as the current release does. To use it, deploy once with an empty file .rung-resolved./p' "$work/record"
}

# PHP follows the node, whose php-fpm serves the app.
write_record() {
    for name in nodejs openjdk python ruby; do
        [ ! -s "$work/used-$name" ] || echo "runtime $name $(cat "$work/used-$name")"
    done | cat "$work/record" - "$work/packages" >.rung-resolved
}

# write_file PATH LINE...
write_file() (
    path=$1
    shift
    [ "$(cat "$path" 2>/dev/null)" != "$(printf '%s\n' "$@")" ] || exit 0
    mkdir -p "${path%/*}"
    printf '%s\n' "$@" >"$path"
    case $1 in '#!'*) chmod +x "$path" ;; esac
)

# launcher TOOL NAME PROGRAM [ASSIGNMENTS]: puts a program of a tool on PATH.
launcher() {
    : >>"$work/used-$1"
    case $3 in "$RUNG_CACHE"/*) directory=$work/bin ;; *) directory=$runtime/bin ;; esac
    write_file "$directory/$2" '#!/bin/sh' "# $1" "${4:+export $4}" "exec '$3' \"\$@\""
    hash -r
}

remove_tool() {
    rm -rf "${runtime:?}/$1"
    grep -slxZ "# $1" "$runtime"/bin/* | xargs -0 rm -f
}

remove_unused_tools() {
    for name in $(ls "$runtime" 2>/dev/null; sed -n 's/^# //p' "$runtime"/bin/* 2>/dev/null); do
        [ "$name" = bin ] || [ -f "$work/used-$name" ] || remove_tool "$name"
    done
}

# The file keeps tools that scan the source, such as Tailwind CSS, out of the directory.
create_runtime_directory() {
    write_file "$runtime/.gitignore" '*'
}

# Sets $micromamba. PyPI has no official build of it, so py-rattler fetches one from conda-forge.
find_micromamba() {
    if micromamba=$(find_tool micromamba); then return; fi
    micromamba=$RUNG_CACHE/tools/micromamba/bin/micromamba
    if "$micromamba" --version >/dev/null 2>&1; then return; fi
    rm -rf "$RUNG_CACHE/tools/micromamba"
    if ! "$(find_tool python3)" -m venv "$work/rattler" >/dev/null 2>&1; then
        echo "To download runtimes, this node needs micromamba or Python (Debian: apt-get install python3-venv)."
        return 1
    fi
    mirror=$(sed -n 's/^channel_alias://p' "${CONDARC:-/etc/conda/.condarc}" 2>/dev/null | tr -d "\"' \r")
    mirror=${CONDA_CHANNEL_ALIAS:-$mirror}
    "$work/rattler/bin/python" -I -m pip install --quiet --only-binary :all: 'py-rattler>=0.9,<0.31' &&
        XDG_CACHE_HOME=$work timeout 600 "$work/rattler/bin/python" -I -c '
import asyncio, os, rattler, sys
async def main():
    system = rattler.VirtualPackage.detect()
    records = await rattler.solve([sys.argv[1]], ["micromamba 2.*"], virtual_packages=system)
    await rattler.install(records, sys.argv[2], show_progress=False)
asyncio.run(main())
os._exit(0)' "${mirror:+${mirror%/}/}conda-forge" "$RUNG_CACHE/tools/micromamba"
}

# conda_install PREFIX ARGUMENT...: after an error other than a missing version, such as a
# timeout, later calls fail at once.
conda_install() {
    [ ! -f "$work/offline" ] || return 1
    rm -rf "$1"
    if {
        find_micromamba && MAMBA_ROOT_PREFIX=$work/conda timeout 900 "$micromamba" create --yes \
            --no-pyc --override-channels --channel conda-forge --prefix "$@"
    } >"$work/conda.log" 2>&1; then
        # The node's CA bundle has its private CAs and receives updates.
        if [ -f "$1/ssl/cacert.pem" ] && [ -f /etc/ssl/certs/ca-certificates.crt ]; then
            ln -sf /etc/ssl/certs/ca-certificates.crt "$1/ssl/cacert.pem"
        fi
        rm -rf "$1/share/man" "$1/share/doc"
        return
    fi
    rm -rf "$1"
    grep -q 'Could not solve' "$work/conda.log" || : >"$work/offline"
    return 1
}

# probe RANGES PROGRAM ARGUMENT: whether a program of the node fits. Sets $program and $version.
probe() {
    program=$(find_tool "$2") || return 1
    version=$(version_of "$program" "$3")
    entry="${version:-one that the user of the app cannot run} ($program)"
    case $found in *"${entry%%(*}("*) ;; *) found=${found:+$found, }$entry ;; esac
    satisfies "$version" "$1"
}

# use_prefix PACKAGE PROGRAMS
use_prefix() {
    for name in $2; do
        if [ -x "$prefix/bin/$name" ]; then launcher "$1" "$name" "$prefix/bin/$name"; fi
    done
    program=$prefix/bin/${2%% *}
    version=$(find "$prefix/conda-meta" -name "$1-[0-9]*" | sed "s/.*\/$1-\([0-9.]*\).*/\1/")
}

# Sets $kept to the series of $package in the current release, and $kept_range, unless the app's
# requirement has changed.
find_kept_series() {
    kept='' kept_range=''
    read -r _ _ previous required <<END
$(grep "^runtime $package " "$work/previous")
END
    if [ "$previous" = - ]; then
        [ -d "$prefix" ] || kept_range=$ranges
    elif [ "$required" = "$ranges" ] || { [ "$required" = - ] && satisfies "$previous" "$ranges"; }; then
        major=${previous%%.*} minor=$(echo "$previous" | cut -d . -f 2)
        case $package in
        python | ruby) kept=$major.$minor start=$((major * 1000000 + minor * 1000)) size=1000 ;;
        *) kept=$major start=$((major * 1000000)) size=1000000 ;;
        esac
        # A requirement that limits the series further has more exact candidates.
        if satisfies "$kept.999.999" "$ranges"; then kept_range=$start:$((start + size)); fi
        if [ "${ranges%%:*}" -gt "$start" ]; then kept_range=${kept_range:+${ranges%%:*}:$((start + size))}; fi
    fi
}

# select_runtime PACKAGE PROGRAMS PROBE WANTED RANGES CANDIDATE...
# Sets $program and $version, and $prefix unless the runtime is the node's. A candidate is either
# ranges, which the function PROBE looks for on the node, or a conda version specification.
# An installed runtime is reused for as long as the requirement WANTED stays the same.
select_runtime() {
    package=$1 programs=$2 prober=$3 wanted=$4 ranges=$5 found='' selected='' options=''
    shift 5
    case $package in
    go-nocgo) prefix=$RUNG_CACHE/tools/go ;;
    maven | gradle) prefix=$RUNG_CACHE/tools/$package options=--no-deps ;;
    *) prefix=${RUNG_RUNTIME:+$runtime/$package} ;;
    esac
    find_kept_series
    [ -z "$kept_range" ] || set -- "$kept_range" ${kept:+"$kept.*" "$ranges"} "$@"
    if [ -f "$work/retry-$package" ]; then
        set -- "$(cat "$work/retry-$package").*"
    elif [ "$(cat "$prefix/.rung-key" 2>/dev/null)" = "$wanted" ] &&
        ls "$prefix/conda-meta/$package-${kept:+$kept.}"* >/dev/null 2>&1; then
        selected="from conda-forge, cached"
        set --
    fi
    [ -n "$selected" ] || remove_tool "$package"
    for candidate; do
        case $candidate in
        *:*) "$prober" "$candidate" && selected="of this node" prefix='' && break ;;
        *)
            [ -n "$prefix" ] || continue
            printf 'Requesting %s %s from conda-forge\n' "$package" "$candidate"
            conda_install "$prefix" ${options:+"$options"} "$package $candidate" || continue
            [ "$prefix" != "$runtime/$package" ] || create_runtime_directory
            [ "$package" != python ] || prepare_python
            write_file "$prefix/.rung-key" "$wanted"
            selected="from conda-forge"
            break
            ;;
        esac
    done
    [ -n "$selected" ] || report_missing_runtime
    [ -z "$prefix" ] || use_prefix "$package" "$programs"
    printf 'Using %s %s %s\n' "${program##*/}" "$version" "$selected"
    satisfies "$version" "$ranges" || printf 'warning: %s is not available; using %s\n' "$wanted" "$version"
    case $version. in "${kept:-$version}".*) ;; *) warn "the current release has $package $kept; this one gets $version" ;; esac
    echo "$version $ranges" >"$work/used-$package"
}

report_missing_runtime() {
    reason="conda-forge has no such version for this node"
    [ ! -f "$work/offline" ] || reason="the download from conda-forge failed"
    [ -n "$prefix" ] || reason="runtimes are downloaded only after all nodes are upgraded"
    tail -n 5 "$work/conda.log" >&2 2>/dev/null || true
    fail "the app needs $wanted, but this node has ${found:-none}, and $reason" \
        "Install that version on the web and worker nodes, on rungd's PATH, or change the app's requirement."
}

# retry_with PACKAGE older|newer PATTERN SERIES...: if the log of the failed build matches,
# selects the first series in that direction that the app allows. A deployed app is never
# downgraded, because its failure may be temporary.
retry_with() {
    package=$1 direction=$2
    [ -n "${RUNG_RUNTIME:-}" ] && [ -s "$work/used-$1" ] && grep -Eq "$3" "$work/log" || return 1
    [ "$direction" = newer ] || [ -n "${RUNG_FIRST_BUILD:-}" ] || return 1
    read -r version ranges <"$work/used-$1"
    shift 3
    for series; do
        case $version in "$series".*) continue ;; esac
        lower=$(printf '%s\n' "$series" "$version" | sort -V | head -n 1)
        case $direction:$lower in older:"$series" | newer:"$version") ;; *) continue ;; esac
        satisfies "$series.999" "$ranges" || continue
        printf 'warning: the build failed with %s %s; retrying with %s\n' "$package" "$version" "$series"
        echo "$series" >"$work/retry-$package"
        return
    done
    return 1
}

# Runs the function `steps`. Many apps name no version but work only with some, so a failure that
# points to the version is retried with another.
run_steps() {
    for attempt in 1 2 3; do
        : >"$work/log"
        (steps) >>"$work/log" 2>&1 &
        tail -n +1 -f -s 0.02 --pid $! "$work/log"
        wait $! && return
        status=$?
        [ "$attempt" != 1 ] || tail -n 25 "$work/log" >"$work/first-error"
        [ "$attempt" != 3 ] || break
        case $(tail -n 1 "$work/log") in
        *'"check '*) break ;;
        *Python* | *Django*) python_retry || break ;;
        *Node.js* | *' run '*) node_retry || break ;;
        *) break ;;
        esac
    done
    if [ "$attempt" != 1 ]; then
        # The next build starts from the runtimes of the current release again.
        rm -rf "$runtime"
        echo "No other version helped. The first attempt ended with:"
        cat "$work/first-error"
    fi
    exit "$status"
}

# offer COMMAND...: selects a runtime for a custom command, which may not need it. An app that was
# deployed without the runtime layer keeps the node's tools.
offer() {
    [ -n "${RUNG_RUNTIME:-}" ] || return 0
    [ -n "${RUNG_FIRST_BUILD:-}" ] || [ -d "$runtime" ] || return 0
    create_runtime_directory
    ("$@") &
    wait $! || echo "warning: continuing with the tools of this node"
}
