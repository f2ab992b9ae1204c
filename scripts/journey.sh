#!/usr/bin/env bash
# The whole story under steady traffic: one node that does everything grows, command by
# command, into servers for web, database and jobs, then into three data centers, of which it
# loses one. Prints what each step did to the visitors, and writes a page with plots.
#
#   scripts/journey.sh [--short] [--apart MS] [--page journey.html] [--picture FILE]
#   RUNG_BIN=DIR       uses the programs in DIR instead of building them
#
# Nodes listen on 127.0.0.61 and the addresses after it; everything is gone afterwards.

# test: slice, exclusive; control::journey --short --page target/journey.html
set -euo pipefail
cd "$(dirname "$0")/.."

command -v python3 >/dev/null || { echo "journey: python3 is not installed" >&2; exit 1; }
if [ -z "${RUNG_BIN:-}" ]; then
    echo "building (the first time takes some minutes) ..." >&2
    cargo build --release --quiet -p rung-node -p rung-control -p photos
    RUNG_BIN=${CARGO_TARGET_DIR:-target}/release
fi
PYTHONDONTWRITEBYTECODE=1 exec python3 scripts/journey/journey.py --rung "$RUNG_BIN" "$@"
