#!/usr/bin/env bash
# Measures the CPU seconds (user + system) of the build in scripts/launch.sh, from an empty
# target directory. Downloads are not counted.
#
#   scripts/bench.sh build [demo] [COMMIT...]      default: the release build of HEAD
#
# Only figures from the same machine are comparable. Uncommitted changes are not measured.
set -euo pipefail
cd "$(dirname "$0")/../.."

profile=release
if [ "${1:-}" = demo ]; then profile=demo; shift; fi
command=(cargo build --profile "$profile" -p rung-node -p rung-control -p photos -p hello)

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

measure() { # COMMIT
    local commit
    commit=$(git rev-parse --short --verify "$1^{commit}")
    mkdir "$dir/source"
    git archive "$commit" | tar -x -C "$dir/source"
    (
        cd "$dir/source"
        cargo fetch --quiet
        # An empty wrapper turns off a compiler cache such as sccache.
        export CARGO_TARGET_DIR=$dir/source/target RUSTC_WRAPPER=
        if [ "$profile" = demo ] && [ -e scripts/ci/build.sh ]; then command=(scripts/ci/build.sh demo); fi
        TIMEFORMAT='%U %S %R'
        { time "${command[@]}" 2>&3; } 3>&2 2>"$dir/time"
    )
    awk -v commit="$commit" \
        '{ printf "%s: %.0f CPU seconds, %.0f s elapsed\n", commit, $1 + $2, $3 }' "$dir/time"
    rm -rf "$dir/source"
}

for commit in "${@:-HEAD}"; do
    measure "$commit"
done
