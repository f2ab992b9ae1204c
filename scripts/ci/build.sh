#!/usr/bin/env bash
# Builds the `dev` profile so that the demo and the tests share all compiled crates.
#
#   scripts/ci/build.sh demo          the programs of `scripts/launch.sh demo`, in target/demo
#   scripts/ci/build.sh ARGUMENT...   runs cargo with these arguments
set -euo pipefail
cd "$(dirname "$0")/../.."
target=${CARGO_TARGET_DIR:-target}

# Huge pages spare rustc, which uses jemalloc, most of its page faults.
if [ -d /sys/kernel/mm/transparent_hugepage ]; then
    export MALLOC_CONF=${MALLOC_CONF-thp:always,metadata_thp:always}
fi

[ "${1:-}" = demo ] || exec cargo "$@"
programs=(rungd ctl photos hello)
# `--workspace` includes tests/features, which selects the same features as the tests.
cargo build --workspace "${programs[@]/#/--bin=}"
install -Ds -t "$target/demo" "${programs[@]/#/$target/debug/}"
