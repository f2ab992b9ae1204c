#!/usr/bin/env bash
# Builds rungd with profile-guided optimization, and ctl, and prints their directory.
#
# It builds rungd twice, and trains the first binary with scripts/bench/train.py. That needs root,
# PostgreSQL with pgbench, and `rustup component add llvm-tools` or LLVM_PROFDATA.
set -euo pipefail
cd "$(dirname "$0")/../.."

host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
for tool in "$profdata" pgbench; do
    command -v "$tool" >/dev/null || { echo "optimize: $tool is not installed; see the header of $0" >&2; exit 1; }
done
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/pgo
out=$CARGO_TARGET_DIR/bin
raw=$(mktemp -d)
trap 'rm -rf "$raw"' EXIT
mkdir -p "$out"

build_node() { # RUSTFLAGS
    # With --target, build scripts do not get the flags.
    RUSTFLAGS="${RUSTFLAGS:-} $1" cargo build --locked --profile dist --target "$host" -p rung-node --bin rungd
    cp "$CARGO_TARGET_DIR/$host/dist/rungd" "$out"
}

cargo build --locked --profile dist -p rung-control -p rung-tests --bin={ctl,cache-load,files-load,queue-load,site-load}
cp "$CARGO_TARGET_DIR"/dist/{ctl,*-load} "$out"
build_node "-Cprofile-generate=$CARGO_TARGET_DIR/unused"
LLVM_PROFILE_FILE=$raw/%m.profraw RUNG_BIN=$out PYTHONDONTWRITEBYTECODE=1 scripts/bench/train.py >&2
# Cargo rebuilds only if the flags change, so each profile has a name of its own.
profile=$CARGO_TARGET_DIR/$(date +%s).profdata
"$profdata" merge -o "$profile" "$raw"
build_node "-Cprofile-use=$profile"
echo "$out"
