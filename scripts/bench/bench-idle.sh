#!/usr/bin/env bash
# Measures the CPU, threads and memory of idle nodes: see bench-idle.py.
set -euo pipefail
exec python3 "$(dirname "$0")/bench-idle.py" "$@"
