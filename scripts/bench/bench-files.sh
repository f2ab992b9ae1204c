#!/usr/bin/env bash
# Measures a bucket beside SeaweedFS, in turns on one machine, each as one server: PUT and GET of
# 4 KiB, 1 MiB and 1 GiB. Prints the medians of the rounds, the server's CPU time per request and
# its extra memory, and then the time of Rung's listings. Rung syncs every upload. SeaweedFS is
# configured to, but version 4.18 ignores that for S3 uploads, which favors it.
#
#   scripts/bench/bench-files.sh [--seconds 5] [--rounds 3] [--sizes 4KiB,1MiB,1GiB] [--keys 1000000]
#
# It needs SeaweedFS's `weed` on PATH, for example from conda-forge, and 20 GB in $TMPDIR.
set -euo pipefail
cd "$(dirname "$0")/../.."

if ! command -v weed >/dev/null; then
    echo "bench-files: weed is not on PATH; install the conda-forge package seaweedfs" >&2
    exit 1
fi
if [ -z "${RUNG_BIN:-}" ]; then
    cargo build --quiet --release -p rung-node -p rung-control -p rung-tests \
        --bin rungd --bin ctl --bin files-load
    RUNG_BIN=${CARGO_TARGET_DIR:-target}/release
fi
PYTHONDONTWRITEBYTECODE=1 exec python3 scripts/bench/bench-files.py --rung "$RUNG_BIN" "$@"
