#!/usr/bin/env bash
# Measures the queues beside RabbitMQ with quorum queues and NATS with JetStream on disk, by
# turns on the same machine: confirmed publishing with one job in flight and with 500, and
# consuming with acknowledgements, on one node and on three. Prints jobs per second, CPU time
# of all server processes per job, ratios, and what loses.
#
#   scripts/bench/bench-queue.sh [--seconds 5] [--rounds 3] [--bytes 256] [--in-flight 1,500]
#                          [--nodes 1,3] [--only rung,rabbitmq,nats]
#
# Figures of one machine say little; the ratios of one run say something.
set -euo pipefail
cd "$(dirname "$0")/../.."

missing=()
[ -x /usr/lib/rabbitmq/bin/rabbitmq-server ] || missing+=(rabbitmq-server)
command -v nats-server >/dev/null || missing+=(nats-server)
if [ ${#missing[@]} -gt 0 ]; then
    echo "installing ${missing[*]}" >&2
    if ! { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq \
        --no-install-recommends "${missing[@]}"; } >&2; then
        echo "bench-queue: ${missing[*]} cannot be installed; Debian 12 has them" >&2
        exit 1
    fi
fi
if [ -z "${RUNG_BIN:-}" ]; then
    cargo build --quiet --profile dist -p rung-node -p rung-control -p rung-tests \
        --bin rungd --bin ctl --bin queue-load
    RUNG_BIN=${CARGO_TARGET_DIR:-target}/dist
fi
PYTHONDONTWRITEBYTECODE=1 exec python3 scripts/bench/bench-queue.py --rung "$RUNG_BIN" "$@"
