#!/usr/bin/env bash
# Checks that a cluster stays stable while the CPUs are oversubscribed: see bench-overload.py.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
if [ -z "${RUNG_BIN:-}" ]; then
    (cd "$root" && cargo build --release --quiet -p rung-node -p rung-control -p photos)
fi
RUNG_BIN=${RUNG_BIN:-$root/target/release} exec python3 "$root/scripts/bench/bench-overload.py" "$@"
