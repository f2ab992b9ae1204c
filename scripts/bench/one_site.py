"""One site with the request mix of docs/how-to/plan-capacity.md, and its visitors."""

import contextlib
import http.client
import itertools
import math
import os
import random
import shutil
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
from harness import BIN, Cluster, wait_for

APP = Path(__file__).with_name("one_site_app.py")
SITE_LOAD = BIN / "site-load"
TABLE = "CREATE TABLE items (id int PRIMARY KEY, body bytea)"
CLIENTS, SATURATING_CLIENTS, ASSETS, ROWS_PER_MIB = 64, 24, 3, 1024
# Longer than replication groups and idle shards take to fall asleep.
SETTLE_SECONDS = 12
MANIFEST = """name = "site"
domain = "site.test"
web = {{ command = "exec {command}", instances = 3 }}
[cdn]
[cache]
[queue]
[files]
[redis]
[env]
"""


class Load:
    """Requests pages and their assets on a fixed schedule, without retries.

    At an infinite rate, each of a few clients sends its next request when it has a response.
    """

    def __init__(self, rate: float) -> None:
        self.rate = rate
        self.balancers: list[str] = []
        self.latencies: list[float] = []
        self.failures: list[str] = []

    def request(self, number: int, due: float) -> None:
        server = http.client.HTTPConnection(random.choice(self.balancers), 8080, timeout=30)
        assets = [("GET", f"/asset{it}") for it in range(ASSETS)]
        try:
            # A load balancer may repeat a GET, which would hide failures and write twice.
            for method, path in [("POST", f"/{number}"), *assets]:
                server.request(method, path, headers={"Host": "site.test"})
                response = server.getresponse()
                body = response.read()
                if response.status != 200:
                    raise http.client.HTTPException(response.status, body[:400])
        except (OSError, http.client.HTTPException) as error:
            self.failures.append(f"{time.strftime('%T')} page {number}: {error!r}")
            print(self.failures[-1], file=sys.stderr)
        server.close()
        self.latencies.append(time.monotonic() - due)

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[None]:
        start, first = time.monotonic(), len(self.latencies)
        yield
        if times := sorted(self.latencies[first:]):
            p50, p99 = (times[len(times) * it // 100] * 1000 for it in (50, 99))
            print(f"{name}: {time.monotonic() - start:.0f} s, p50 {p50:.0f} ms, p99 {p99:.0f} ms")

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stop, start = threading.Event(), time.monotonic()

        def schedule() -> None:
            for number in itertools.count():
                due = start + number / self.rate
                if stop.wait(due - time.monotonic()):
                    return
                clients.submit(self.request, number, due)

        def saturate(numbers: Iterator[int]) -> None:
            while not stop.is_set():
                self.request(next(numbers), time.monotonic())

        with ThreadPoolExecutor(CLIENTS) as clients:
            if math.isinf(self.rate):
                numbers = itertools.count()
                senders = [clients.submit(saturate, numbers) for _ in range(SATURATING_CLIENTS)]
            else:
                senders = [clients.submit(schedule)]
            try:
                yield
            except BaseException:
                stop.set()
                wait(senders)
                clients.shutdown(cancel_futures=True)
                raise
            finally:
                stop.set()
                for sender in senders:
                    sender.result()


def create_site(
    rung: Cluster, shards: int, rows: int, uploads: bool = True, engine: str = "embedded", app: Path = APP
) -> None:
    folder = rung.folder / "site"
    folder.mkdir()
    shutil.copy(app, folder)
    command = f"/usr/bin/python3 {app.name}" if app == APP else f"./{app.name} app"
    settings = f'KEYS = "{rows}"\nUPLOADS = "{uploads:d}"\n[db]\nengine = "{engine}"'
    (folder / "rung.toml").write_text(MANIFEST.format(command=command) + settings)
    rung.ctl("deploy", str(folder))
    with psycopg.connect(rung.ctl("db", "url", "site").strip(), autocommit=True) as db:
        db.execute(TABLE)
        if shards > 1:
            rung.ctl("shard", "key", "site", "items", "id")
        for _ in range(shards - 1):
            rung.ctl("shard", "split", "site")
        fill(db, rows)


def pin_primaries(rung: Cluster) -> None:
    """Moves the site's primaries to n1, because their places affect what a request costs."""
    wait_for("three replicas of each store", partial(rung.ctl, "can-lose", "1"))
    for store in ("site", "redis/site", "queue/site"):
        wait_for(f"the primary of {store}", partial(rung.ctl, "promote", "n1", "--database", store, "-o", "json"))


def fill(db: psycopg.Connection[Any], rows: int) -> None:
    for first in range(0, rows, ROWS_PER_MIB):
        with db.cursor().copy("COPY items FROM STDIN") as copy:
            for row in range(first, first + ROWS_PER_MIB):
                copy.write_row((row, os.urandom(1000)))


def balancers(rung: Cluster) -> list[str]:
    names = [node["name"] for node in rung.status()["nodes"] if "lb" in node["roles"]]
    return [node.address for node in rung.nodes if node.name in names]


def descendants(pid: int) -> list[int]:
    """A process and all below it."""
    children: list[str] = []
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with contextlib.suppress(OSError):
            children += (thread / "children").read_text().split()
    return [pid, *(below for child in children for below in descendants(int(child)))]


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process and its descendants."""
    return sum(time.clock_gettime(~it << 3 | 2) for it in descendants(pid))
