#!/usr/bin/env python3
"""Compares the memory and CPU of idle nodes of two builds.

BEFORE and AFTER are directories with rungd and ctl, built with the same profile. A cluster of
each runs at the same time, so that both see the same noise. The figures are those of rungd alone,
for the node that uses the most and on average. Run it on an otherwise idle machine.
"""

import argparse
import time
from pathlib import Path
from statistics import mean

from harness import Cluster, cluster


def measure(clusters: list[Cluster], seconds: float) -> dict[str, list[list[float]]]:
    """For each figure, its value for each node of each cluster."""
    groups = [one.nodes for one in clusters]
    began = {node: node.cpu_seconds() for nodes in groups for node in nodes}
    time.sleep(seconds)
    return {
        "CPU, % of a core": [[100 * (node.cpu_seconds() - began[node]) / seconds for node in nodes] for nodes in groups],
        "resident, MiB": [[node.memory_mib() for node in nodes] for nodes in groups],
        "anonymous, MiB": [[node.memory_mib("RssAnon") for node in nodes] for nodes in groups],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", type=Path, metavar="BEFORE")
    parser.add_argument("after", type=Path, metavar="AFTER")
    parser.add_argument("--nodes", type=int, default=1, choices=range(1, 10), help="in each cluster (default: 1)")
    parser.add_argument("--app", metavar="DIR", help="an app to deploy to both clusters")
    parser.add_argument("--warmup", type=float, default=30, metavar="SECONDS", help="default: 30")
    parser.add_argument("--seconds", type=float, default=120, help="length of the measurement (default: 120)")
    options = parser.parse_args()
    with cluster(options.before, options.nodes) as before, cluster(options.after, options.nodes) as after:
        if options.app:
            before.ctl("deploy", options.app)
            after.ctl("deploy", options.app)
        time.sleep(options.warmup)
        figures = measure([before, after], options.seconds)
    print(f"{'':26}{'before':>9}{'after':>9}{'change':>9}")
    for name, (old, new) in figures.items():
        rows = [("max", max(old), max(new)), ("mean", mean(old), mean(new))]
        for label, first, second in rows[: options.nodes]:
            print(f"{name:20}{label:6}{first:9.3f}{second:9.3f}{second - first:+9.3f}")


if __name__ == "__main__":
    main()
