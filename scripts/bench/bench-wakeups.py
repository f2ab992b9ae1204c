#!/usr/bin/python3
"""Counts the wakeups of an idle second and of single operations, on three nodes together.

    scripts/bench.sh wakeups [--bin NEW OLD] [--rates 50 5] [--only UPDATE] [--threads]

A wakeup is a voluntary context switch of rungd or PostgreSQL. The primaries and the cache are on
n1. Operations run one at a time, and the idle rate is subtracted. The builds run one after another.
Needs root, linux-perf, postgresql, python3-psycopg and python3-pika, and TMPDIR on a real disk.
"""

import argparse
import re
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pika  # type: ignore[import-untyped]
import psycopg
from harness import BIN, Cluster, Node, cluster, require
from one_site import SETTLE_SECONDS, pin_primaries
from switches import count_switches, cpu_ms, servers

ENGINES = ["embedded", "postgres"]
WARMUP_OPERATIONS = 20
MANIFEST = """name = "site"
domain = "site.test"
web = { command = "exec /usr/bin/python3 -m http.server -b $HOST $PORT", instances = 3 }
[cache]
[redis]
[queue]
[db]
"""
Operation = Callable[[], object]


@dataclass
class Cost:
    # By thread name.
    wakeups: dict[str, float]
    cpu_ms: float

    @property
    def total(self) -> float:
        return sum(self.wakeups.values())


def measure(rung: Cluster, operation: Operation, rate: int, seconds: int, idle: Cost) -> Cost:
    """The cost of one operation, above that of an `idle` second."""
    pids, count = servers([node.process.pid for node in rung.nodes]), rate * seconds
    with count_switches(pids) as switches:
        start, before = time.monotonic(), cpu_ms(pids)
        for number in range(1, count + 1):
            operation()
            time.sleep(max(0, start + number / rate - time.monotonic()))
        elapsed = time.monotonic() - start
        used = sum(ms - before[pid] for pid, ms in cpu_ms(pids).items())
    threads = {*switches.wakeups, *idle.wakeups}
    wakeups = {it: (switches.wakeups[it] - idle.wakeups.get(it, 0) * elapsed) / count for it in threads}
    return Cost(wakeups, (used - idle.cpu_ms * elapsed) / count)


def sql_operations(node: Node) -> Iterator[tuple[str, Operation]]:
    with psycopg.connect(node.ctl("db", "url", "site").strip(), autocommit=True) as db:
        yield "SELECT", lambda: db.execute("SELECT value FROM counters WHERE id = 1").fetchall()
        yield "UPDATE", lambda: db.execute("UPDATE counters SET value = value + 1 WHERE id = 1")


def resp_operations(store: str, node: Node) -> Iterator[tuple[str, Operation]]:
    url = urlsplit(node.ctl(store, "url", "site").strip())
    with socket.create_connection((url.hostname, url.port or 0), timeout=30) as server:

        def call(command: str) -> None:
            server.sendall(f"{command}\r\n".encode())
            if not (response := server.recv(4096)).startswith((b"+", b"$")):
                raise ConnectionError(response)

        call(f"AUTH {url.username} {url.password}")
        call("SET key value")
        yield f"{store} GET", partial(call, "GET key")
        if store == "redis":
            yield "redis SET", lambda: call(f"SET key {time.time()}")


def queue_operations(node: Node) -> Iterator[tuple[str, Operation]]:
    with pika.BlockingConnection(pika.URLParameters(node.ctl("queue", "url", "site").strip())) as broker:
        channel = broker.channel()
        channel.queue_declare(node.name, durable=True)
        channel.confirm_delivery()
        deliveries = channel.consume(node.name)

        def job() -> None:
            channel.basic_publish("", node.name, bytes(256), pika.BasicProperties(delivery_mode=2))
            channel.basic_ack(next(deliveries)[0].delivery_tag)

        yield "job", job


def operations(rung: Cluster, engine: str) -> Iterator[tuple[str, Operation]]:
    for node, place in zip(rung.nodes, ["same node", "other node"]):
        clients = [sql_operations(node)]
        if engine == "embedded":
            clients += [resp_operations("cache", node), resp_operations("redis", node), queue_operations(node)]
        yield from ((f"{name}, {place}", operation) for client in clients for name, operation in client)


def deploy(rung: Cluster, engine: str) -> None:
    folder = rung.folder / "site"
    folder.mkdir()
    (folder / "rung.toml").write_text(f'{MANIFEST}engine = "{engine}"')
    rung.ctl("role", "add", "n1", "cache")
    rung.ctl("deploy", str(folder))
    pin_primaries(rung)
    with psycopg.connect(rung.ctl("db", "url", "site").strip(), autocommit=True) as db:
        db.execute("CREATE TABLE counters (id int PRIMARY KEY, value int)")
        db.execute("INSERT INTO counters VALUES (1, 0)")
    time.sleep(SETTLE_SECONDS)


def measure_build(build: Path, engine: str, options: argparse.Namespace) -> dict[str, Cost]:
    with cluster(build, nodes=3) as rung:
        deploy(rung, engine)
        idle = measure(rung, lambda: None, 1, 3 * options.seconds, Cost({}, 0))
        rows = {"an idle second": idle}
        for name, operation in operations(rung, engine):
            if re.search(options.only, name):
                for _ in range(WARMUP_OPERATIONS):
                    operation()
                for rate in options.rates:
                    rows[f"{name}, {rate}/s"] = measure(rung, operation, rate, options.seconds, idle)
        return rows


def report(row: str, costs: list[Cost], shows_threads: bool) -> None:
    cells = "".join(f"{it.total:8.1f} ({it.cpu_ms:6.2f})" for it in costs)
    has_ratio = len(costs) > 1 and costs[-1].total > 0
    print(f"{row:30}{cells}", f"{costs[0].total / costs[-1].total:7.2f}" if has_ratio else "", flush=True)
    if shows_threads:
        for cost in costs:
            print("   ", ", ".join(f"{name} {it:.1f}" for name, it in sorted(cost.wakeups.items()) if abs(it) >= 0.1))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, nargs="+", default=[BIN], help="the ratio is the first over the last")
    parser.add_argument("--engines", nargs="+", choices=ENGINES, default=ENGINES)
    parser.add_argument("--rates", type=int, nargs="+", default=[50, 5], help="operations per second")
    parser.add_argument("--seconds", type=int, default=5, help="of each row; three times this for the idle one")
    parser.add_argument("--only", default="", help="a regular expression that selects operations")
    parser.add_argument("--threads", action="store_true", help="list the wakeups by thread name")
    options = parser.parse_args()
    require("linux-perf")
    for engine in options.engines:
        print(f"{engine} engine: wakeups (CPU ms) of", ", ".join(map(str, options.bin)), flush=True)
        builds = [measure_build(build, engine, options) for build in options.bin]
        for row in builds[0]:
            report(row, [rows[row] for rows in builds], options.threads)


if __name__ == "__main__":
    main()
