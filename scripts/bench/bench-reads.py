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
from turns import paired_ratio, take_turns

PLACES = ["primary", "replica"]


def pgbench(url: str, *options: str) -> str:
    command = ["pgbench", "--no-vacuum", *options, url]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def measure(url: str, clients: str, seconds: str) -> float:
    output = pgbench(url, "--select-only", "--client", clients, "--time", seconds)
    if not (rate := re.search(r"tps = (\d+)", output)):
        raise SystemExit(f"pgbench ran no transaction. Its {seconds} s include connecting {clients} clients; raise --seconds.")
    return float(rate[1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, nargs="+", default=[BIN])
    parser.add_argument("--clients", default="32")
    parser.add_argument("--seconds", default="3", help="of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    urls: dict[str, list[str]] = {place: [] for place in PLACES}
    with contextlib.ExitStack() as cleanup:
        for binaries in options.bin:
            rung = cleanup.enter_context(cluster(binaries, nodes=3))
            rung.ctl("db", "create", "bench")
            wait_for("three replicas", partial(rung.ctl, "can-lose", "1"))
            rung.ctl("promote", "n1", "--database", "bench")
            for place, node in zip(PLACES, rung.nodes):
                urls[place].append(node.ctl("db", "url", "bench").strip())
            pgbench(urls["primary"][-1], "--initialize")
        for place in PLACES:
            rates = take_turns(urls[place], options.rounds, partial(measure, clients=options.clients, seconds=options.seconds))
            for binaries, own in zip(options.bin, rates):
                print(f"{binaries}, {place}: {statistics.median(own):.0f} per second")
            for binaries, own in zip(options.bin[1:], rates[1:]):
                print(f"  {options.bin[0]} reaches {paired_ratio(rates[0], own)} of the rate of {binaries}")


if __name__ == "__main__":
    main()
