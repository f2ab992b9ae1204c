#!/usr/bin/python3
"""Grows one site with `ctl grow` under a fixed load, and measures its busiest node at each size.

    scripts/bench.sh scale-out [--bin target/release] [--plot FILE]

The site has the request mix of docs/how-to/plan-capacity.md and a sharded database. The script
fails if a request does. It needs Debian's python3-psycopg and python3-pika, two otherwise idle
cores, and TMPDIR on a real disk.
"""

import argparse
import random
import subprocess
import sys
import time
from pathlib import Path

from harness import BIN, Cluster, Node, cluster, wait_for
from one_site import (
    ROWS_PER_MIB,
    SETTLE_SECONDS,
    Load,
    balancers,
    cpu_seconds,
    create_site,
)


def grow(rung: Cluster, size: int) -> None:
    while len(rung.nodes) < size:
        rung.add_node()
    wait_for("the nodes to join", rung.is_settled)
    ctl = [str(rung.folder / "ctl"), "--data", str(rung.nodes[0].data)]
    subprocess.run([*ctl, "grow", "--timeout", "1h"], check=True)
    # It exits with 3 if it has a plan, which the load of the moves themselves can cause.
    if subprocess.call([*ctl, "grow", "--dry-run"]) not in (0, 3):
        sys.exit("ctl grow --dry-run failed")


def cpu_per_minute(nodes: list[Node], seconds: float) -> list[float]:
    """The CPU seconds of each node with its apps."""
    time.sleep(SETTLE_SECONDS)
    before = [cpu_seconds(node.process.pid) for node in nodes]
    time.sleep(seconds)
    return [(cpu_seconds(it.process.pid) - was) * 60 / seconds for it, was in zip(nodes, before)]


def database_mib(node: Node, pattern: str) -> float:
    """The size of these files in the node's replicas of the database."""
    # A replica's record has the name of its store as a MessagePack string.
    records = node.data.glob("db/*/copy")
    folders = [it.parent for it in records if b"\xa4site" in it.read_bytes()]
    return sum(file.stat().st_size for it in folders for file in it.rglob(pattern)) / (1 << 20)


def plot(title: str, panels: dict[str, list[list[float]]]) -> str:
    """Draws a bar for each node, grouped by the size of the cluster."""
    svg = [
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 976 290" font-family="sans-serif">',
        '<rect width="976" height="290" rx="6" fill="#fff"/><g font-size="13" fill="#222">',
        f'<text x="20" y="26" font-size="14" font-weight="600">{title}</text>',
    ]
    for x, (name, groups) in zip((20, 510), panels.items()):
        svg.append(f'<text x="{x}" y="56">{name}</text>')
        scale, step = 165 / max(map(max, groups)), 380 // sum(map(len, groups))
        for values in groups:
            top = max(values)
            label = f"{top:,.0f}" if top >= 100 else f"{top:.1f}"
            svg.append(f'<text x="{x}" y="{249 - top * scale:.0f}">{label}</text>')
            svg.append(f'<text x="{x}" y="274">{len(values)} nodes</text>')
            for value in sorted(values, reverse=True):
                color = "#1f5fbf" if value == top else "#a9c4ea"
                svg.append(
                    f'<path d="M{x} 255h{step - 3}v{-value * scale:.0f}H{x}z" fill="{color}"/>'
                )
                x += step
            x += 30
    return "\n".join([*svg, "</g></svg>\n"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 9])
    parser.add_argument("--shards", type=int, default=3, help="at the start")
    parser.add_argument("--mib", type=int, default=384, help="of the database")
    parser.add_argument("--rate", type=float, default=30, help="dynamic requests per second")
    parser.add_argument("--seconds", type=float, default=60, help="of each measurement")
    parser.add_argument("--plot", type=Path)
    options = parser.parse_args()
    random.seed(0)
    load, stored, cpu = Load(options.rate), [], []
    with cluster(options.bin, nodes=3) as rung:
        create_site(rung, options.shards, options.mib * ROWS_PER_MIB)
        load.balancers = balancers(rung)
        for size in options.nodes:
            with load.running():
                # `ctl grow` plans from the load that the nodes have measured.
                time.sleep(options.seconds)
                with load.phase(f"growing to {size} nodes"):
                    grow(rung, size)
                load.balancers = balancers(rung)
                with load.phase(f"on {size} nodes"):
                    busy = cpu_per_minute(rung.nodes, options.seconds)
            idle = cpu_per_minute(rung.nodes, options.seconds / 2)
            cpu.append([total - base for total, base in zip(busy, idle)])
            wal = [database_mib(node, "*.db-wal") for node in rung.nodes]
            stored.append([database_mib(node, "*.db") + it for node, it in zip(rung.nodes, wal)])
            rows = {"MiB": stored[-1], "of it WAL": wal, "CPU above idle": cpu[-1], "idle": idle}
            for name, values in rows.items():
                print(f"  {name}:", *(f"{value:.2f}" for value in values), flush=True)
    title = (
        f"{load.rate:.0f} requests a second: {len(load.failures)} of {len(load.latencies):,} failed"
    )
    panels = {
        "MiB of the database on each node": stored,
        "CPU seconds a minute above idle on each node": cpu,
    }
    print(title)
    for name, groups in panels.items():
        print(f"{name}: the maximum fell {max(groups[0]) / max(groups[-1]):.2f} times")
    if options.plot:
        options.plot.write_text(plot(title, panels))
    sys.exit(bool(load.failures))


if __name__ == "__main__":
    main()
