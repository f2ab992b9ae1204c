#!/usr/bin/python3
"""Measures what visitors notice of `ctl shard split`, and the space that it leaves.

    scripts/bench.sh split [--bin OTHER_BUILD target/release] [--mib 384]

The site of bench-request.py runs on three nodes, at a third of the first build's saturation rate.
Needs root, python3-psycopg and python3-pika, and TMPDIR on a real disk.
"""

import argparse
import math
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import psycopg
from harness import BIN, cluster, wait_for
from one_site import ROWS_PER_MIB, Load, balancers, create_site

SATURATION_SECONDS = 6


def measure(binaries: Path, mib: int, seconds: int, rate: float | None) -> float:
    """Returns the request rate, which it determines if there is none yet."""
    with cluster(binaries, nodes=3) as rung:
        create_site(rung, 1, mib * ROWS_PER_MIB, uploads=False)
        rung.ctl("shard", "key", "site", "items", "id")
        wait_for("three replicas of each store", partial(rung.ctl, "can-lose", "1"))
        load = Load(math.inf)
        load.balancers = balancers(rung)
        with load.running():
            time.sleep(SATURATION_SECONDS)
        load.rate = rate or len(load.latencies) / SATURATION_SECONDS / 3
        print(f"{binaries}, {load.rate:.0f} requests per second")
        with load.running():
            with load.phase("  before"):
                time.sleep(seconds)
            with load.phase("  split"):
                # It can outlast the timeout of `rung.ctl`.
                ctl = [rung.folder / "ctl", "--data", rung.nodes[0].data]
                split = [*map(str, ctl), "shard", "split", "site", "--timeout", "1h"]
                subprocess.run(split, check=True, capture_output=True)
            with load.phase("  after"):
                time.sleep(seconds)
        with psycopg.connect(rung.ctl("db", "url", "site").strip()) as db:
            # One statement can read at most 256 MiB from other shards.
            [(rows, last)] = db.execute("SELECT count(*), max(id) FROM items")
            query = "SELECT sum(4 + length(body)) FROM items WHERE id >= %s AND id < %s"
            step = 32 * ROWS_PER_MIB
            parts = (db.execute(query, (at, at + step)) for at in range(0, last + 1, step))
            size = sum(part or 0 for [(part,)] in parts)
        files = sorted(it.stat().st_size for it in rung.nodes[0].data.rglob("pages-*.db"))[-2:]
        sizes = " and ".join(str(it >> 20) for it in files)
        print(f"  files of {sizes} MiB, {sum(files) / size:.2f} times their rows")
        if load.failures or rows != mib * ROWS_PER_MIB:
            sys.exit(f"{len(load.failures)} requests failed, and {rows} rows remain")
        return load.rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, nargs="+", default=[BIN])
    parser.add_argument("--mib", type=int, default=384, help="of the database")
    parser.add_argument("--seconds", type=int, default=15, help="before and after the split")
    options = parser.parse_args()
    rate = None
    for binaries in options.bin:
        rate = measure(binaries, options.mib, options.seconds, rate)


if __name__ == "__main__":
    main()
