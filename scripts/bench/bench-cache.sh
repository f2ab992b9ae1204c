#!/usr/bin/env bash
# Measures the cache beside redis-server and memcached, by turns on the same machine: setting and
# getting small texts over 50 connections, one command at a time, in pipelines of 16, and 16 by MGET. Prints
# commands per second, CPU time of the server per command, the longest waits, and what loses.
# Beside it stands the way through another node, which has all keys.
#
#   scripts/bench/bench-cache.sh [--seconds 3] [--rounds 3] [--bytes 64] [--pipelines 1,16]
#                          [--only rung,far,redis,memcached] [--connections 50]
#   scripts/bench/bench-cache.sh --data-threads 4       CPU time per thread, with the keys on another node
#   scripts/bench/bench-cache.sh --durable              `[redis]` beside Redis with `appendfsync always`
#   scripts/bench/bench-cache.sh --failover-mib 1024    failovers of `[redis]` with that much data
#   scripts/bench/bench-cache.sh --memory-for SECONDS   how much memory a cache of 256 MB takes instead,
#                          while texts of all sizes come and expire
#
# Figures of one machine say little; the ratios of one run say something.
set -euo pipefail
cd "$(dirname "$0")/../.."

missing=()
command -v redis-server >/dev/null || missing+=(redis-server)
command -v memcached >/dev/null || missing+=(memcached)
if [ ${#missing[@]} -gt 0 ]; then
    echo "installing ${missing[*]}" >&2
    if ! { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq \
        --no-install-recommends "${missing[@]}"; } >&2; then
        echo "bench-cache: ${missing[*]} cannot be installed; Debian 12 has them" >&2
        exit 1
    fi
fi
if [ -z "${RUNG_BIN:-}" ]; then
    cargo build --quiet --profile dist -p rung-node -p rung-control -p rung-tests \
        --bin rungd --bin ctl --bin cache-load
    RUNG_BIN=${CARGO_TARGET_DIR:-target}/dist
fi
PYTHONDONTWRITEBYTECODE=1 exec python3 scripts/bench/bench-cache.py --rung "$RUNG_BIN" "$@"
