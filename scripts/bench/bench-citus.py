#!/usr/bin/env python3
"""Compares one PostgreSQL shard with the busiest of four, at the same rate of pgbench.

    scripts/bench.sh citus [--bin target/release] [--scale 10] [--rate 200] [--seconds 15]

It fails if that shard stores or writes more than 40% of the rows. It needs Citus and pgbench.
"""

import argparse
import os
import subprocess
import sys
from pathlib import Path

from harness import BIN, Cluster, cluster, wait_for

MAX_SHARE = 0.4
KEYS = {"accounts": "aid", "tellers": "tid", "branches": "bid", "history": "aid"}
METRICS = ["MiB stored", "rows written", "MiB of WAL", "CPU seconds"]
COUNTERS = """SET citus.override_table_visibility = off; SET citus.show_shards_for_app_name_prefixes = '*';
    SELECT sum(pg_total_relation_size(relid)) / 2^20, sum(n_tup_ins + n_tup_upd),
        (pg_current_wal_lsn() - '0/0') / 2^20
    FROM pg_stat_user_tables WHERE relname LIKE 'pgbench%'"""
SESSIONS = "SELECT FROM pg_stat_activity WHERE usename = 'shop' AND application_name <> 'rung'"


def sql(home: Path, statement: str) -> str:
    command = ["psql", "-XAtq", "-h", str(home / "run"), "-U", "rung_node", "-c", statement, "shop"]
    return subprocess.check_output(command, text=True).strip()


def sample(home: Path) -> list[float]:
    """Sessions report their rows and CPU time when they exit."""
    wait_for("sessions to exit", lambda: sql(home, f"SELECT EXISTS ({SESSIONS})") == "f")
    pid = (home / "data/postmaster.pid").read_text().split()[0]
    children = Path(f"/proc/{pid}/stat").read_text().split()[15:17]
    cpu = sum(map(int, children)) / os.sysconf("SC_CLK_TCK")
    return [*map(float, sql(home, COUNTERS).split("|")), cpu]


def homes(rung: Cluster) -> list[Path]:
    return sorted(rung.folder.glob("*/pg/[0-9]*"), key=lambda home: int(home.name))


def measure(rung: Cluster, load: list[str]) -> list[list[float]]:
    for home in homes(rung):
        # The first vacuum of moved rows logs all their pages, and must not overlap the load.
        sql(home, "VACUUM")
    for home in homes(rung):
        sql(home, "CHECKPOINT")
    before = [sample(home) for home in homes(rung)]
    subprocess.run(load, check=True, stdout=subprocess.DEVNULL)
    pairs = zip(before, map(sample, homes(rung)), strict=True)
    return [[new[0], *(new[at] - old[at] for at in (1, 2, 3))] for old, new in pairs]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--scale", type=int, default=10)
    parser.add_argument("--rate", type=int, default=200)
    parser.add_argument("--seconds", type=int, default=15)
    options = parser.parse_args()
    with cluster(options.bin) as rung:
        rung.ctl("db", "create", "shop", "--engine", "postgres")
        url = rung.ctl("db", "url", "shop").strip()
        subprocess.run(["pgbench", "-iq", f"-s{options.scale}", url], check=True)
        each = options.rate * options.seconds // 4
        load = ["pgbench", "-n", "-Mprepared", "-c4", f"-R{options.rate}", f"-t{each}", url]
        [single] = measure(rung, load)
        for table, key in KEYS.items():
            rung.ctl("shard", "key", "shop", f"pgbench_{table}", key)
        for _ in range(3):
            rung.ctl("shard", "split", "shop")
        sql(homes(rung)[0], "CALL citus_cleanup_orphaned_resources()")
        shards = measure(rung, load)
    shares = [max(shard[at] for shard in shards) / one for at, one in enumerate(single)]
    for at, metric in enumerate(METRICS):
        four = ", ".join(f"{shard[at]:.1f}" for shard in shards)
        print(f"{metric}: one shard {single[at]:.1f}; four {four}; busiest {shares[at]:.0%}")
    if max(shares[:2]) > MAX_SHARE:
        sys.exit("the rows are not spread evenly")


if __name__ == "__main__":
    main()
