#!/usr/bin/python3
"""Grows one cluster under a fixed load, and measures its busiest node at each size.

    scripts/bench/bench-scale-out.py [--bin target/release] [--plot docs/scale-out.svg]

The app `site` serves pages and has a cache and a sharded database. Each other app has a queue, a
bucket and Redis. The script fails if a request does. It needs Debian's python3-psycopg and
python3-pika, and two otherwise idle cores.
"""

import argparse
import contextlib
import http.client
import itertools
import os
import random
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
from harness import Cluster, Node, cluster, wait_for

# Requests per second, and the bytes of each value.
SITE_LOAD = {"page": (32, 4096), "cache": (20, 256), "db": (12, 256)}
APP_LOAD = {"redis": (1, 256), "queue": (1, 256), "files": (1, 4096)}
KEYS, CLIENTS, OBJECT_MIB = 2400, 64, 1
# Longer than replication groups take to fall asleep.
SETTLE_SECONDS = 6
# Twelve nodes on two cores wait for the CPU as long as distant ones for the network.
NODE_OPTIONS = ("--round-trip", "400ms")


class Load:
    """Sends requests on a fixed schedule to random load balancers, without retries."""

    def __init__(self, apps: list[str], factor: float) -> None:
        mixes = [("site", SITE_LOAD), *((app, APP_LOAD) for app in apps)]
        self.mix = [
            (app, tier, size)
            for app, mix in mixes
            for tier, (rate, size) in mix.items()
            for _ in range(rate)
        ]
        random.shuffle(self.mix)
        self.rate = len(self.mix) * factor
        self.balancers: list[Node] = []
        self.latencies: list[float] = []
        self.failures: list[str] = []

    def request(self, app: str, path: str, due: float) -> None:
        server = http.client.HTTPConnection(random.choice(self.balancers).address, 8080, timeout=30)
        try:
            # A load balancer may repeat a GET, which would hide failures and write twice.
            server.request("POST", path, headers={"Host": f"{app}.test"})
            response = server.getresponse()
            body = response.read()
            if response.status != 200:
                raise http.client.HTTPException(response.status, body[:400])
        except (OSError, http.client.HTTPException) as error:
            self.failures.append(f"{time.strftime('%T')} {app}{path}: {error!r}")
            print(self.failures[-1], file=sys.stderr)
        server.close()
        self.latencies.append(time.monotonic() - due)

    def is_on_time(self) -> bool:
        return max(self.latencies[-10:], default=0) < 1

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stop, start, counts = threading.Event(), time.monotonic(), Counter[str]()

        def schedule() -> None:
            for number, (app, tier, size) in enumerate(itertools.cycle(self.mix)):
                due = start + number / self.rate
                if stop.wait(due - time.monotonic()):
                    return
                counts[tier] += 1
                clients.submit(self.request, app, f"/{tier}/{counts[tier] % KEYS}/{size}", due)

        with ThreadPoolExecutor(CLIENTS) as clients:
            scheduler = clients.submit(schedule)
            try:
                yield
            except BaseException:
                stop.set()
                scheduler.result()
                clients.shutdown(cancel_futures=True)
                raise
            finally:
                stop.set()
                scheduler.result()


def deploy(rung: Cluster, app: str, sections: str) -> None:
    folder = rung.folder / app
    folder.mkdir()
    shutil.copy(Path(__file__).with_name("scale_out_app.py"), folder / "app.py")
    web = '[web]\ncommand = "exec /usr/bin/python3 app.py"\nbalance = "round-robin"\ninstances = 1'
    (folder / "rung.toml").write_text(f'name = "{app}"\ndomain = "{app}.test"\n{web}\n{sections}')
    rung.ctl("deploy", str(folder))


def create_site(rung: Cluster, shards: int, mib: int) -> None:
    deploy(rung, "site", "[db]\n[cache]")
    with psycopg.connect(rung.ctl("db", "url", "site").strip(), autocommit=True) as db:
        db.execute("CREATE TABLE items (owner int, id int, body bytea, PRIMARY KEY (owner, id))")
        rung.ctl("shard", "key", "site", "items", "owner")
        for _ in range(shards - 1):
            rung.ctl("shard", "split", "site")
        with db.cursor().copy("COPY items FROM STDIN") as copy:
            for row in range(max(KEYS, mib * 1024)):
                copy.write_row((row % KEYS, row // KEYS, os.urandom(1000)))


def grow(rung: Cluster, load: Load, size: int) -> None:
    """Adds one node at a time. All nodes share this machine's CPUs, so each step waits for the
    requests that the previous one has delayed."""
    for count in range(min(len(rung.nodes) + 1, size), size + 1):
        commands = [f"scale {role} {count}" for role in ("lb", "cache", "web --app site")]
        if count > len(rung.nodes):
            rung.add_node(*NODE_OPTIONS)
            commands += [f"scale {it} --pool {count}" for it in ("db", "queue", "files", "redis")]
        for command in [*commands, "rebalance"]:
            wait_for("the load to catch up", load.is_on_time)
            rung.ctl(*command.split())
        load.balancers = list(rung.nodes)
    wait_for("the load to catch up", load.is_on_time)


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process and its descendants."""
    children: list[str] = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):
            children += (thread / "children").read_text().split()
    return time.clock_gettime(~pid << 3 | 2) + sum(cpu_seconds(int(it)) for it in children)


def cpu_per_minute(nodes: list[Node], seconds: float) -> list[float]:
    """The CPU seconds of each node with its apps."""
    time.sleep(SETTLE_SECONDS)
    before = [cpu_seconds(node.process.pid) for node in nodes]
    time.sleep(seconds)
    return [(cpu_seconds(it.process.pid) - was) * 60 / seconds for it, was in zip(nodes, before)]


def disk_mib(*folders: Path) -> float:
    usage = subprocess.run(["du", "-sck", *folders], capture_output=True, check=False)
    return int(usage.stdout.split()[-2]) / 1024


def stored_mib(node: Node) -> float:
    """The files of all replicas, without the node's preallocated log and its disk reserve."""
    return disk_mib(node.data / "db", node.data / "files")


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
    parser.add_argument("--bin", type=Path, default=os.environ.get("RUNG_BIN", "target/release"))
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 6, 12])
    parser.add_argument("--apps", type=int, default=12, help="also the number of shards")
    parser.add_argument("--mib", type=int, default=24, help="of the database and of each bucket")
    parser.add_argument("--load", type=float, default=0.5, help="multiplies the request rates")
    parser.add_argument("--seconds", type=float, default=30, help="of each measurement")
    parser.add_argument("--plot", type=Path)
    options = parser.parse_args()
    random.seed(0)
    apps = [f"app{number}" for number in range(options.apps)]
    load, stored, cpu = Load(apps, options.load), [], []
    with cluster(options.bin, nodes=3, options=NODE_OPTIONS) as rung:
        with ThreadPoolExecutor(1) as background:
            site = background.submit(create_site, rung, options.apps, options.mib)
            for app in apps:
                deploy(rung, app, "[queue]\n[files]\n[redis]")
            site.result()
        grow(rung, load, 3)
        for app, number in itertools.product(apps, range(options.mib // OBJECT_MIB)):
            load.request(app, f"/files/{KEYS + number}/{OBJECT_MIB << 20}", time.monotonic())
        for size in options.nodes:
            with load.running():
                start, first = time.monotonic(), len(load.latencies)
                grow(rung, load, size)
                print(f"{size} nodes after {time.monotonic() - start:.0f} s")
                busy = cpu_per_minute(rung.nodes, options.seconds)
            idle = cpu_per_minute(rung.nodes, options.seconds / 2)
            cpu.append([total - base for total, base in zip(busy, idle)])
            stored.append([stored_mib(node) for node in rung.nodes])
            times = sorted(load.latencies[first:])
            print(f"  p99 {times[len(times) * 99 // 100]:.3f} s, slowest {times[-1]:.3f} s")
            rows = {"MiB": stored[-1], "CPU s/min above idle": cpu[-1], "idle": idle}
            rows["MiB of the data directory"] = [disk_mib(node.data) for node in rung.nodes]
            for name, values in rows.items():
                print(f"  {name}:", *(f"{value:.2f}" for value in values), flush=True)
    title = (
        f"{load.rate:.0f} requests a second: {len(load.failures)} of {len(load.latencies):,} failed"
    )
    panels = {
        "MiB of replicas on each node": stored,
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
