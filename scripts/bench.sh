#!/usr/bin/env bash
# Builds the `dist` profile, and runs benchmarks. Most need root.
#
#   scripts/bench.sh                    the headline benchmarks; updates README.md and docs/benchmarks.md
#   scripts/bench.sh NAME [OPTION...]   one benchmark; only prints its results
#   RUNG_BIN=DIR                        uses the programs in DIR instead of building them
set -euo pipefail
[ -z "${RUNG_BIN:-}" ] || RUNG_BIN=$(realpath "$RUNG_BIN")
cd "$(dirname "$0")/.."

script=scripts/bench/headline.py
if [ $# -gt 0 ] && ! script=$(compgen -G "scripts/bench/bench-$1.*"); then
    names=(scripts/bench/bench-*)
    names=("${names[@]#*bench-}")
    printf 'usage: scripts/bench.sh [NAME [OPTION...]]\nnames: %s\n' "${names[*]%.*}" >&2
    exit 2
fi
# Those three compile what they measure.
if [[ -z ${RUNG_BIN:-} && ! ${1:-} =~ ^(build|dns|scheduler)$ && ${2:-} != --help ]]; then
    cargo build --locked --profile dist -p rung-node -p rung-control -p rung-tests -p photos -p hello \
        --bin={rungd,ctl,photos,hello,cache-load,files-load,queue-load,packet-delay,site-load}
    RUNG_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/dist")
fi
export RUNG_BIN PYTHONDONTWRITEBYTECODE=1
exec "$script" "${@:2}"
