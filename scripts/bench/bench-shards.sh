#!/usr/bin/env bash
# What a statement costs when its database is split: transactions that name the shard key, on
# one node, with one shard and after each split. Prints transactions a second, and the time
# that the processors of the node spent on each. Then half of all statements are about one key,
# and those about the others are the fewer the higher their key: how long the slowest hundredth
# of both takes, before and after that key gets a shard of its own.
#
#   scripts/bench/bench-shards.sh [--seconds 10] [--clients 8] [--shards 4]
#   RUNG_BIN=DIR       uses the programs in DIR instead of building them
#
# Needs pgbench, which is in Debian's postgresql-contrib or postgresql-15. The node listens on
# 127.0.0.71; everything is gone afterwards.
set -euo pipefail
cd "$(dirname "$0")/../.."

seconds=10 clients=8 shards=4
while [ $# -gt 0 ]; do
    case $1 in
        --seconds) seconds=$2 ;;
        --clients) clients=$2 ;;
        --shards) shards=$2 ;;
        *) sed -n '2,15s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
    esac
    shift 2
done
pgbench=$(command -v pgbench || true)
for found in /usr/lib/postgresql/*/bin/pgbench; do
    [ -x "$found" ] && pgbench=$found
done
[ -n "$pgbench" ] || { echo "bench-shards: pgbench is not installed" >&2; exit 1; }
if [ -z "${RUNG_BIN:-}" ]; then
    cargo build --release --quiet -p rung-node -p rung-control
    RUNG_BIN=${CARGO_TARGET_DIR:-target}/release
fi

work=$(mktemp -d)
"$RUNG_BIN/rungd" --data "$work/n1" --bind 127.0.0.71 --name n1 >"$work/log" 2>&1 &
node=$!
trap 'kill "$node" 2>/dev/null; wait "$node" 2>/dev/null || true; rm -rf "$work"' EXIT
ctl() { "$RUNG_BIN/ctl" --data "$work/n1" "$@"; }
until ctl status >/dev/null 2>&1; do
    kill -0 "$node" || { cat "$work/log" >&2; exit 1; }
    sleep 0.1
done
ctl db create bank >/dev/null 2>&1
url=$(ctl db url bank)
psql -X -q "$url" <<'SQL'
CREATE TABLE accounts (branch int, number int, balance bigint NOT NULL, PRIMARY KEY (branch, number));
COMMENT ON TABLE accounts IS 'shard key: branch';
INSERT INTO accounts SELECT b, n, 0 FROM generate_series(1, 100) b, generate_series(1, 1000) n;
SQL
cat >"$work/script" <<'SQL'
\set branch random(1, 100)
\set number random(1, 1000)
BEGIN;
UPDATE accounts SET balance = balance + 1 WHERE branch = :branch AND number = :number;
SELECT balance FROM accounts WHERE branch = :branch AND number = :number;
COMMIT;
SQL
ticks() { awk '{print $14 + $15}' "/proc/$node/stat"; }

measure() {
    local before after said tps
    "$pgbench" -n -f "$work/script" -M prepared -c "$clients" -j 2 -T 2 "$url" >/dev/null 2>&1
    before=$(ticks)
    said=$("$pgbench" -n -f "$work/script" -M prepared -c "$clients" -j 2 -T "$seconds" "$url" 2>&1)
    after=$(ticks)
    tps=$(awk '/^tps/ {print $3}' <<<"$said")
    awk -v shards="$1" -v tps="$tps" -v ticks=$((after - before)) -v s="$seconds" \
        -v hertz="$(getconf CLK_TCK)" 'BEGIN {
            printf "%d shards: %.0f transactions a second, %.0f us of processor time each\n",
                shards, tps, ticks / hertz * 1e6 / (tps * s) }'
    grep -E "failed|aborted" <<<"$said" | grep -v ": 0 " || true
}

measure 1
for ((count = 2; count <= shards; count++)); do
    ctl shard split bank >/dev/null 2>&1
    measure "$count"
done

# The same transactions, about the large customer and about the others.
sed 's/^.set branch .*/\\set branch 1/' "$work/script" >"$work/one"
sed 's/^.set branch .*/\\set branch random_zipfian(2, 100, 1.1)/' "$work/script" >"$work/others"
slowest() {
    rm -f "$work"/log.*
    "$pgbench" -n -f "$work/one" -f "$work/others" -M prepared -c "$clients" -j 2 -T "$seconds" \
        -l --log-prefix "$work/log" "$url" >/dev/null 2>&1
    printf '%s:' "$1"
    for script in 0 1; do
        awk -v script="$script" '$4 == script {print $3}' "$work"/log.* | sort -n |
            awk -v who="$([ "$script" = 0 ] && echo 'the large one' || echo 'the others')" \
                '{took[NR] = $1} END {printf " %s %.1f ms", who, took[int(NR * 0.99)] / 1000}'
    done
    echo
}
slowest "99th percentile with $shards shards"
ctl shard isolate bank accounts 1 >/dev/null 2>&1
slowest "with the large one on its own"
