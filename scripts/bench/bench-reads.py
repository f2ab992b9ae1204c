#!/usr/bin/env python3
"""Measures pgbench's select-only workload at the default consistency level, on three nodes.

    scripts/bench.sh reads [--bin target/release OTHER_BUILD] [--clients 32]

The clients connect to the primary's node, and then to a replica's. The builds take turns.
"""

import argparse
import contextlib
import re
import statistics
import subprocess
from functools import partial
from pathlib import Path

from harness import BIN, cluster, wait_for


def pgbench(url: str, *options: str) -> str:
    command = ["pgbench", "--no-vacuum", *options, url]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, nargs="+", default=[BIN])
    parser.add_argument("--clients", default="32")
    parser.add_argument("--seconds", default="3", help="of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    options, urls = parser.parse_args(), {}
    with contextlib.ExitStack() as cleanup:
        for binaries in options.bin:
            rung = cleanup.enter_context(cluster(binaries, nodes=3))
            rung.ctl("db", "create", "bench")
            wait_for("three replicas", partial(rung.ctl, "can-lose", "1"))
            rung.ctl("promote", "n1", "--database", "bench")
            for place, node in zip(["primary", "replica"], rung.nodes):
                urls[f"{binaries}, {place}"] = node.ctl("db", "url", "bench").strip()
            pgbench(urls[f"{binaries}, primary"], "--initialize")
        workload = ["--select-only", "--client", options.clients, "--time", options.seconds]
        rounds = [[pgbench(url, *workload) for url in urls.values()] for _ in range(options.rounds)]
    for name, outputs in zip(urls, zip(*rounds)):
        rates = [float(re.findall(r"tps = (\d+)", output)[0]) for output in outputs]
        print(f"{name}: {statistics.median(rates):.0f} per second")


if __name__ == "__main__":
    main()
