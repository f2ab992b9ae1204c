#!/usr/bin/env python3
"""Compares the restore of a large database with adding a replica of it.

    scripts/bench.sh restore [--bin target/release] [--mib 6144] [--engine embedded|postgres]

It fails if the restored rows differ or `rungd` needs 256 MiB of extra memory. It needs psql, and
four times the database's size in TMPDIR.
"""

import argparse
import subprocess
import sys
import time
from pathlib import Path

from harness import BIN, Cluster, cluster, wait_for

MAX_EXTRA_MIB = 256
ROWS_PER_MIB = 16
BATCH_ROWS = 16 * ROWS_PER_MIB
CONTENTS = "SELECT count(*), sum(n), count(*) FILTER (WHERE body = repeat(md5(n::text), 2048))"


def sql(rung: Cluster, database: str, statement: str) -> str:
    url = rung.ctl("db", "url", database).strip()
    command = ["psql", "-XAtq", "-c", "SET statement_timeout = 0", "-c", statement, url]
    return subprocess.check_output(command, text=True).strip()


def fill(rung: Cluster, engine: str, rows: int) -> None:
    rung.ctl("db", "create", "big", "--engine", engine)
    sql(rung, "big", "CREATE TABLE t (n int PRIMARY KEY, body text)")
    if engine == "postgres":
        # Otherwise the rows would be compressed.
        sql(rung, "big", "ALTER TABLE t ALTER body SET STORAGE EXTERNAL")
    for first in range(0, rows, BATCH_ROWS):
        series = f"generate_series({first}, {min(first + BATCH_ROWS, rows) - 1})"
        sql(rung, "big", f"INSERT INTO t SELECT n, repeat(md5(n::text), 2048) FROM {series} n")


def replica_seconds(rung: Cluster) -> float:
    """The time per replica. Two are added, because PostgreSQL runs an odd number of them."""
    rung.ctl("scale", "replicas", "0")
    for _ in range(2):
        rung.add_node()
    began = time.monotonic()
    rung.ctl("scale", "replicas", "2", "--timeout", "10m")

    def both_serve() -> bool:
        return [it["state"] for it in rung.status()["db"][0]["replicas"]] == ["serving"] * 2

    wait_for("the replicas", both_serve, 3600)
    return (time.monotonic() - began) / 2


def measure(rung: Cluster, engine: str, mib: int) -> None:
    node, rows = rung.nodes[0], mib * ROWS_PER_MIB
    fill(rung, engine, rows)
    rung.ctl("backup", "setup", f"{rung.folder}/target", "--key-out", f"{rung.folder}/key")
    rung.ctl("backup", "now", "--timeout", "10m")

    # A new process has no freed memory to reuse.
    node.stop()
    node.start()
    wait_for("the backup", lambda: rung.ctl("backup", "now") is not None)
    before, began = node.memory_mib(), time.monotonic()
    rung.ctl("backup", "restore", "big", "--as", "copy", "--timeout", "10m")
    seconds, extra = time.monotonic() - began, node.memory_mib("VmHWM") - before
    print(f"{engine}: restored {mib} MiB in {seconds:.1f} s with {extra:.0f} MiB of extra memory")
    rung.ctl("backup", "stop")
    if sql(rung, "copy", f"{CONTENTS} FROM t") != f"{rows}|{sum(range(rows))}|{rows}":
        sys.exit("the restored rows differ")
    if extra >= MAX_EXTRA_MIB:
        sys.exit("the restore needs too much memory")

    rung.ctl("db", "rm", "big", "--without-backup")
    added = replica_seconds(rung)
    print(f"{engine}: {added:.1f} s per replica; a restore has {added / seconds:.2f} x that rate")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--mib", type=int, default=6144)
    parser.add_argument("--engine", choices=["embedded", "postgres"])
    options = parser.parse_args()
    for engine in [options.engine] if options.engine else ["embedded", "postgres"]:
        with cluster(options.bin) as rung:
            measure(rung, engine, options.mib)


if __name__ == "__main__":
    main()
