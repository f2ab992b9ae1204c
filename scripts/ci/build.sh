#!/usr/bin/env bash
# Builds the `dev` profile so that the demo and the tests share all compiled crates.
#
#   scripts/ci/build.sh demo          the programs of `scripts/launch.sh demo`, in target/demo
#   scripts/ci/build.sh ARGUMENT...   the targets that these arguments of `cargo build` select
set -euo pipefail
cd "$(dirname "$0")/../.."
target=${CARGO_TARGET_DIR:-target}

# Incremental data costs time and gigabytes, but changing the mode compiles every crate again.
compgen -G "$target/debug/incremental/*" >/dev/null || export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
# Huge pages spare rustc, which uses jemalloc, most of its page faults.
if [ -d /sys/kernel/mm/transparent_hugepage ]; then
    export MALLOC_CONF=${MALLOC_CONF-thp:always,metadata_thp:always}
fi

# Cargo selects the same features only for the whole workspace, and only with some test target.
[ "${1:-}" = demo ] || exec cargo build --workspace "$@"
programs=(rungd ctl photos hello)
cargo build --workspace "${programs[@]/#/--bin=}" --test priority
install -Ds -t "$target/demo" "${programs[@]/#/$target/debug/}"
