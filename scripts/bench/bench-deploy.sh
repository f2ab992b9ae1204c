#!/usr/bin/env bash
# Times the first deploy of a new Wagtail site to three nodes, and a second deploy with one changed
# line under load. Exits with 1 if a request fails or the second takes more than a fifth of the first.
# Needs root, PostgreSQL, python3-venv, curl and access to PyPI.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
if [ -z "${RUNG_BIN:-}" ]; then
    (cd "$root" && cargo build --release --quiet -p rung-node -p rung-control)
fi
bin=$(realpath "${RUNG_BIN:-$root/target/release}")
dir=$(mktemp -d)
chmod 755 "$dir"
pids=()
trap 'kill "${pids[@]}" 2>/dev/null; wait; rm -rf "$dir"' EXIT
export RUNG_DATA=$dir/n1

start() {
    "$bin/rungd" --name "n$1" --data "$dir/n$1" --bind "127.0.67.1$1" "${@:2}" >"$dir/n$1.log" 2>&1 &
    pids+=($!)
    timeout 60 sh -c "until '$bin/ctl' --data '$dir/n$1' status >/dev/null 2>&1; do sleep 0.2; done"
}

# Prints the milliseconds that a deploy takes.
deploy() {
    local began
    began=$(date +%s%3N)
    "$bin/ctl" deploy --env-file .env >&2
    echo $(($(date +%s%3N) - began))
}

start 1
"$bin/ctl" token create --uses 2 >"$dir/token"
start 2 --join 127.0.67.11:7400 --token-file "$dir/token"
start 3 --join 127.0.67.11:7400 --token-file "$dir/token"

/usr/bin/python3 -m venv "$dir/tools"
"$dir/tools/bin/pip" install --quiet --no-compile --target "$dir/lib" 'wagtail==7.0.*'
mkdir "$dir/site"
cd "$dir/site"
PYTHONPATH=$dir/lib "$root/tests/clients/wagtail/new-site.sh" "$bin/ctl" >/dev/null
first=$(deploy)

while :; do
    curl -s -o /dev/null -m 30 -w '%{http_code}\n' -H 'Host: site.test' http://127.0.67.11:8080/ || true
    sleep 0.1
done >"$dir/statuses" &
pids+=($!)
echo '# changed' >>home/models.py
second=$(deploy)

requests=$(wc -l <"$dir/statuses")
failed=$(grep -cv '^200$' "$dir/statuses" || true)
echo "first deploy $first ms, second $second ms ($((100 * second / first))%), $failed of $requests requests failed"
[ "$requests" -gt 0 ] && [ "$failed" = 0 ] && [ $((5 * second)) -le "$first" ]
