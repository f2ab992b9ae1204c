#!/usr/bin/env bash
# Simulates 500 nodes with 1,000 apps and 4,000 shards. Prints the final balance and the duration of
# the leader's planning passes. Arguments go to `cargo test`, for example `--profile dist`.
set -euo pipefail
cd "$(dirname "$0")/../.."
exec cargo test -p rung-control-plane --lib "$@" five_hundred_nodes -- --ignored --nocapture
