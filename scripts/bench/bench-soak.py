#!/usr/bin/python3
"""Runs one site with a deploy every minute and a failover every three, and looks for leaks.

The site of bench-request.py runs on three nodes. For each failover, the node with the database's
primary is paused, because a restart would hide its leaks. Exits with 1 if private memory,
descriptors or threads grow by 10% in the second half. Needs root, python3-psycopg and python3-pika.
"""

import argparse
import signal
import statistics
import sys
import time
from functools import partial
from pathlib import Path

from harness import BIN, Cluster, cluster, wait_for
from one_site import ROWS_PER_MIB, Load, balancers, create_site

RESOURCES = ["MiB of private memory", "descriptors", "threads"]
FAILOVER_MINUTES = 3
MAX_GROWTH = 1.1


def sample(rung: Cluster) -> list[float]:
    """The sums over all nodes, since work moves between them."""

    def count(folder: str) -> int:
        return sum(len(list(Path(f"/proc/{it.process.pid}/{folder}").iterdir())) for it in rung.nodes)

    return [round(sum(it.memory_mib("RssAnon") for it in rung.nodes)), count("fd"), count("task")]


def fail_over(rung: Cluster) -> None:
    name = next(it["primary"] for it in rung.status()["db"] if it["database"] == "site")
    # `rung.ctl` uses the first node.
    rung.nodes.sort(key=lambda node: node.name == name)
    rung.nodes[-1].process.send_signal(signal.SIGSTOP)
    try:
        wait_for("a failover", lambda: all(it["primary"] not in (name, None) for it in rung.status()["db"]))
    finally:
        rung.nodes[-1].process.send_signal(signal.SIGCONT)
    wait_for("three replicas of each store", partial(rung.ctl, "can-lose", "1"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--minutes", type=int, default=30)
    parser.add_argument("--rate", type=float, default=5, help="pages per second")
    options = parser.parse_args()
    samples, load = [], Load(options.rate)
    with cluster(options.bin, nodes=3) as rung:
        create_site(rung, 1, ROWS_PER_MIB, uploads=False)
        load.balancers, began = balancers(rung), time.monotonic()
        with load.running():
            for minute in range(1, options.minutes + 1):
                (rung.folder / "site/version").write_text(str(minute))
                rung.ctl("deploy", str(rung.folder / "site"))
                if minute % FAILOVER_MINUTES == 0:
                    fail_over(rung)
                time.sleep(max(0, began + 60 * minute - time.monotonic()))
                samples.append(sample(rung))
                print(f"minute {minute}: {samples[-1]}", flush=True)
    print(f"{len(load.failures)} of {len(load.latencies)} pages failed")
    growth = []
    for name, values in zip(RESOURCES, zip(*samples, strict=True), strict=True):
        halves = values[: len(values) // 2], values
        middle, end = (statistics.mean(it[-FAILOVER_MINUTES:]) for it in halves)
        print(f"{name}: {middle:.0f} at half time, {end:.0f} at the end")
        growth.append(end / middle)
    sys.exit(max(growth) >= MAX_GROWTH)


if __name__ == "__main__":
    main()
