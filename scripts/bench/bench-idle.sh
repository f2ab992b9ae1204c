#!/usr/bin/env bash
# Compares the memory and CPU of idle nodes of two builds: see bench-idle.py.
set -euo pipefail
exec python3 "$(dirname "$0")/bench-idle.py" "$@"
