#!/usr/bin/env python3
"""Measures the CPU, threads and memory of idle nodes.

Each BUILD is a directory with rungd and ctl, and for --apps also hello. The clusters of several
builds run at the same time, so that all see the same noise. The figures are those of rungd alone,
for the node that uses the most and on average. Run it on an otherwise idle machine.
"""

import argparse
import contextlib
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import mean

from harness import BIN, Cluster, Node, cluster, record, wait_for

CONCURRENT_DEPLOYS = 2
MANIFEST = """name = "{name}"
domain = "{name}.test"
[web]
command = "./hello"
health = "/up"
[db]
engine = "embedded"
[queue]
[files]
[redis]
"""


def deploy_apps(rung: Cluster, build: Path, count: int) -> None:
    """Deploys apps that each have a web process and all four stores."""

    def deploy(number: int) -> None:
        folder = rung.folder / f"app{number}"
        folder.mkdir()
        shutil.copy(build / "hello", folder)
        (folder / "rung.toml").write_text(MANIFEST.format(name=folder.name))
        rung.ctl("deploy", str(folder))

    deploy(0)
    rung.ctl("scale", "db", str(min(3, len(rung.nodes))))
    with ThreadPoolExecutor(CONCURRENT_DEPLOYS) as pool:
        list(pool.map(deploy, range(1, count)))
    wait_for("the roles to be placed", rung.is_settled)


def thread_count(node: Node) -> int:
    return len(list(Path(f"/proc/{node.process.pid}/task").iterdir()))


def measure(nodes: list[Node], seconds: float) -> dict[str, dict[Node, float]]:
    """Each figure for each node. The thread count is the highest of one sample per second."""
    started, cpu = time.monotonic(), {node: node.cpu_seconds() for node in nodes}
    threads = dict.fromkeys(nodes, 0.0)
    while (elapsed := time.monotonic() - started) < seconds:
        threads = {node: max(threads[node], thread_count(node)) for node in nodes}
        time.sleep(1)
    return {
        "CPU, % of a core": {node: 100 * (node.cpu_seconds() - cpu[node]) / elapsed for node in nodes},
        "threads": threads,
        "resident, MiB": {node: node.memory_mib() for node in nodes},
        "anonymous, MiB": {node: node.memory_mib("RssAnon") for node in nodes},
    }


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("builds", type=Path, nargs="*", default=[BIN], metavar="BUILD")
    parser.add_argument("--nodes", type=int, default=1, choices=range(1, 10), help="in each cluster (default: 1)")
    parser.add_argument("--app", metavar="DIR", help="an app to deploy")
    parser.add_argument("--apps", type=int, metavar="N", help="deploy N apps with a database, queue, bucket and Redis")
    parser.add_argument("--warmup", type=float, default=30, metavar="SECONDS", help="default: 30")
    parser.add_argument("--seconds", type=float, default=120, help="length of the measurement (default: 120)")
    parser.add_argument("--profiler", metavar="PROGRAM", help="run afterwards, with the nodes' process IDs")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(cluster(build, options.nodes)) for build in options.builds]
        for rung, build in zip(clusters, options.builds, strict=True):
            if options.app:
                rung.ctl("deploy", options.app)
            if options.apps:
                deploy_apps(rung, build, options.apps)
        time.sleep(options.warmup)
        nodes = [node for rung in clusters for node in rung.nodes]
        print(f"{'':26}" + "".join(f"{build.name:>12}" for build in options.builds))
        for name, values in measure(nodes, options.seconds).items():
            columns = [[values[node] for node in rung.nodes] for rung in clusters]
            rows = [("max", [max(column) for column in columns]), ("mean", [mean(column) for column in columns])]
            record(name[0].upper() + name[1:], {"Rung": max(columns[0])})
            for label, row in rows[: options.nodes]:
                print(f"{name:20}{label:6}" + "".join(f"{value:12.2f}" for value in row), flush=True)
        if options.profiler:
            subprocess.run([options.profiler, *(str(node.process.pid) for node in nodes)], check=True)


if __name__ == "__main__":
    main()
