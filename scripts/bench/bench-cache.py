#!/usr/bin/env python3
"""Measures the cache beside redis-server and memcached, by turns on the same machine: setting and
getting small texts over 50 connections, one command at a time, in pipelines of 16, and 16 by MGET. Prints
commands per second, CPU time of the server per command, the longest waits, and what loses.
Beside it stands the way through another node, which has all keys.

  scripts/bench.sh cache [--seconds 3] [--rounds 3] [--bytes 64] [--pipelines 1,16]
                         [--only rung,far,redis,memcached] [--connections 50]
  scripts/bench.sh cache --bin NEW OLD          beside other builds, which need only rungd and ctl
  scripts/bench.sh cache --data-threads 4       CPU time per thread, with the keys on another node
  scripts/bench.sh cache --durable              `[redis]` beside Redis with `appendfsync always`
  scripts/bench.sh cache --failover-mib 1024    failovers of `[redis]` with that much data
  scripts/bench.sh cache --memory-for SECONDS   how much memory a cache of 256 MB takes instead,
                         while texts of all sizes come and expire
"""

import argparse
import json
import os
import random
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from db_contenders import TICKS, Nodes, note, processor_time, run, say, until
from harness import BIN, record, require

APP = "bench"


def free_port() -> int:
    """A port that nobody has at the moment."""
    with socket.create_server(("127.0.0.1", 0)) as one:
        return int(one.getsockname()[1])


def is_open(port: int) -> bool | None:
    """Whether somebody listens; None if not, so that it is asked again."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=1):
            return True
    except OSError:
        return None


class Rung:
    """An app with a cache and no processes, on one node."""

    name = "Rung"
    nodes = 1
    role = "cache"
    memory = "256MB"

    def __init__(self, binaries: str, flags: tuple[str, ...] = ()) -> None:
        self.folder = tempfile.mkdtemp(prefix="rung-bench-cache-")
        self.cluster = Nodes(binaries, self.nodes, flags=flags)
        app = os.path.join(self.folder, "app")
        os.mkdir(app)
        with open(os.path.join(app, "rung.toml"), "w", encoding="utf-8") as file:
            file.write(f'name = "{APP}"\ndomain = "bench.test"\n[web]\ncommand = "true"\ninstances = 0\n')
            file.write(f'[{self.role}]\nmemory = "{self.memory}"\n')
        self.cluster.ctl("deploy", app)
        self.url = until("the cache has a URL", self.ask_for_url)

    def ask_for_url(self) -> str | None:
        """The URL on the node that clients use."""
        return self.ask("n1", "url", APP)

    def ask(self, node: str, *words: str) -> str | None:
        """What ctl says of the cache on a node."""
        ctl = [os.path.join(self.cluster.bin, "ctl"), "--data", os.path.join(self.cluster.folder, node)]
        asked = subprocess.run([*ctl, self.role, *words], capture_output=True, text=True, check=False)
        return asked.stdout.strip() if asked.returncode == 0 else None

    def processor_time(self) -> int:
        """Ticks of all nodes."""
        return int(self.cluster.processor_time())

    def end(self) -> None:
        """Ends the nodes."""
        self.cluster.end()
        shutil.rmtree(self.folder)


class Far(Rung):
    """The same, asked on another node than the one that has the keys."""

    name = "Rung, other node"
    nodes = 2

    def ask_for_url(self) -> str | None:
        """The URL on the node that has no keys."""
        place = self.ask("n1", "locate", APP, "key", "-o", "json")
        owner = json.loads(place)["node"] if place else None
        if owner is None:
            return None
        return self.ask("n1" if owner == "n2" else "n2", "url", APP)


class Durable(Rung):
    """An app with `[redis]`, on one node."""

    name = "Rung, [redis]"
    role = "redis"


class Replicated(Durable):
    """The same on three nodes, with space for a failover with much data."""

    nodes = 3
    memory = "4GB"

    def has_replica(self, node: str) -> bool:
        """Whether a restarted node can vote again. Its own view has no report from before."""
        store = json.loads(self.ask(node, "show", APP, "-o", "json") or "[{}]")[0].get("store") or {}
        return any(it["node"] == node and it["votes"] for it in store.get("replicas", []))

    def ready_primary(self, replicas: int) -> str | None:
        """The primary's node, if that many replicas serve."""
        store = json.loads(self.ask("n1", "show", APP, "-o", "json") or "[{}]")[0].get("store") or {}
        serving = [it for it in store.get("replicas", []) if it["state"] == "serving" and it["votes"]]
        return store["primary"] if len(serving) >= replicas else None


class Server:
    """A server that is one process."""

    name = ""
    scheme = ""

    def __init__(self, _binaries: str) -> None:
        port = free_port()
        self.process = subprocess.Popen(self.command(port), stdout=subprocess.DEVNULL)
        until(f"{self.name} listens", lambda: is_open(port))
        self.url = f"{self.scheme}://127.0.0.1:{port}"

    def command(self, port: int) -> list[str]:
        """How it is started."""
        raise NotImplementedError

    def processor_time(self) -> int:
        """Ticks of the process."""
        return sum(processor_time(self.process.pid))

    def end(self) -> None:
        """Ends it."""
        self.process.terminate()
        self.process.wait()


class Redis(Server):
    """Debian's redis-server, keeping nothing on disk."""

    name = "Redis"
    scheme = "redis"

    def command(self, port: int) -> list[str]:
        return ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]


class SyncedRedis(Redis):
    """redis-server that syncs every write before it replies."""

    name = "Redis"

    def command(self, port: int) -> list[str]:
        self.folder = tempfile.mkdtemp(prefix="rung-bench-redis-")
        return [*super().command(port), "--dir", self.folder, "--appendonly", "yes", "--appendfsync", "always"]

    def end(self) -> None:
        super().end()
        shutil.rmtree(self.folder)


class Memcached(Server):
    """Debian's memcached."""

    name = "memcached"
    scheme = "memcached"

    def command(self, port: int) -> list[str]:
        return ["memcached", "-l", "127.0.0.1", "-p", str(port), "-m", "256", "-u", "nobody"]


KINDS: dict[str, type[Rung] | type[Server]] = {"rung": Rung, "far": Far, "redis": Redis, "memcached": Memcached}
DURABLE_KINDS: dict[str, type[Rung] | type[Server]] = {"rung": Durable, "redis": SyncedRedis}


def measure(options: argparse.Namespace, server: Any, what: str, pipeline: int) -> dict[str, float]:
    """Figures of one load."""
    command = [os.path.join(options.rung, "cache-load"), server.url, what, "--pipeline", str(pipeline)]
    command += ["--seconds", str(options.seconds), "--bytes", str(options.bytes)]
    command += ["--connections", str(options.connections)]
    load = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert load.stdout
    load.stdout.readline()
    before = server.processor_time()
    line = load.stdout.readline()
    after = server.processor_time()
    if load.wait() or not line:
        raise SystemExit(f"bench-cache: the load on {server.name} failed")
    figures: dict[str, float] = json.loads(line)
    commands = max(figures["commands"], 1)
    return {
        "rate": commands / figures["seconds"],
        "cpu_us": (after - before) / TICKS / commands * 1e6,
        "median_us": figures["median_us"],
        "p99_us": figures["p99_us"],
    }


def thread_times(pid: int) -> Counter[str]:
    """CPU ticks by thread name. The threads of the core runtime share one name."""
    times: Counter[str] = Counter()
    for task in Path(f"/proc/{pid}/task").iterdir():
        try:
            name, _, rest = (task / "stat").read_text().partition("(")[2].rpartition(")")
        except OSError:
            continue  # The thread has exited.
        times[name] += sum(map(int, rest.split()[11:13]))
    return times


def measure_threads(options: argparse.Namespace) -> None:
    """Each thread's share of its node's CPU time, under GETs of keys on another node."""
    far = Far(options.rung, ("--data-threads", str(options.data_threads)))
    try:
        before = {name: thread_times(node.process.pid) for name, node in far.cluster.nodes.items()}
        say(f"{measure(options, far, 'get', 1)['rate']:.0f} GETs per second")
        used = {name: thread_times(node.process.pid) - before[name] for name, node in far.cluster.nodes.items()}
        for name, times in used.items():
            shares = {thread: ticks / times.total() for thread, ticks in times.items()}
            data = [share for thread, share in shares.items() if thread.startswith(("rung-cache-", "rung-mesh-"))]
            side = "clients" if far.ask(name, "url", APP) == far.url else "keys"
            say(f"\nnode with the {side}: busiest data thread {max(data, default=0):.1%}, "
                f"core runtime and all other threads {abs(1 - sum(data)):.1%}")
            for thread, share in sorted(shares.items()):
                say(f"  {thread:16} {share:6.1%}")
    finally:
        far.end()


MEMORY = 256 << 20
# Bytes of texts that come by turns, and how often.
SIZES = [(range(1, 65), 60), (range(1000, 1100), 30), (range(9000, 9500), 8), (range(60_000, 61_000), 2)]


def resident(pid: int) -> int:
    """Bytes of memory that a process has for itself."""
    with open(f"/proc/{pid}/status", encoding="utf-8") as lines:
        return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("RssAnon:"))


def some_texts(count: int) -> bytes:
    """Commands that set texts of all sizes, half of which expire."""
    commands = []
    for sizes in random.choices([sizes for sizes, _ in SIZES], [often for _, often in SIZES], k=count):
        words = [b"SET", b"key:%012d" % random.randrange(3_000_000), b"x" * random.choice(sizes)]
        if random.random() < 0.5:
            words += [b"EX", b"%d" % random.randrange(1, 120)]
        commands.append(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words))
    return b"".join(commands)


def measure_memory(options: argparse.Namespace) -> None:
    """How much memory a cache takes while texts of all sizes come and expire."""
    rung = Rung(options.rung)
    try:
        pid = rung.cluster.nodes["n1"].process.pid
        before = resident(pid)
        url = urlsplit(rung.url)
        with socket.create_connection((url.hostname, url.port)) as client:
            client.sendall(f"AUTH {url.username} {url.password}\r\n".encode())
            client.recv(100)
            batches = [some_texts(1000) for _ in range(200)]
            parts, looked = [], time.monotonic()
            until_then = looked + options.memory_for
            while (now := time.monotonic()) < until_then:
                # Batches are used again and again: their keys are what matters little.
                client.sendall(random.choice(batches))
                missing = 1000 * len(b"+OK\r\n")
                while missing:
                    missing -= len(client.recv(missing))
                if now - looked > 1:
                    looked = now
                    parts.append((resident(pid) - before) / MEMORY)
        full = sorted(parts[len(parts) // 5:])
        say(f"a cache of {MEMORY >> 20} MB for {options.memory_for:.0f} s, in parts of that, after the first fifth:")
        say(f"  median {statistics.median(full):.3f}, 99 of 100 times below {full[len(full) * 99 // 100]:.3f}, "
            f"at most {full[-1]:.3f}")
    finally:
        rung.end()


def log_in(url: str) -> socket.socket:
    parts = urlsplit(url)
    client = socket.create_connection((parts.hostname, parts.port), timeout=120)
    client.sendall(f"AUTH {parts.username} {parts.password}\r\n".encode())
    client.recv(100)
    return client


def request(url: str, line: str) -> bytes:
    """The reply on a new connection, or nothing if that fails."""
    try:
        with log_in(url) as client:
            client.sendall(line.encode() + b"\r\n")
            return client.recv(100)
    except OSError:
        return b""


def measure_failover(options: argparse.Namespace) -> None:
    """The time from `kill -9` of the primary's node to the next acknowledged write."""
    rung = Replicated(options.rung)
    try:
        until("both replicas serve", lambda: rung.ready_primary(2))
        keys = options.failover_mib * 1024
        with log_in(rung.url) as client, client.makefile("rb") as replies:
            for first in range(0, keys, 1024):
                values = {key: os.urandom(512).hex() for key in range(first, first + 1024)}
                client.sendall("".join(f"SET {key} {value}\r\n" for key, value in values.items()).encode())
                if replies.read(5 * 1024) != b"+OK\r\n" * 1024:
                    raise SystemExit("bench-cache: a write was refused")
        for turn in range(options.rounds):
            # The node that was killed last may still be loading its keys.
            victim = until("a replica serves", lambda: rung.ready_primary(1), 300)
            url = until("a URL", lambda other="n2" if victim == "n1" else "n1": rung.ask(other, "url", APP))
            began = time.monotonic()
            rung.cluster.nodes[victim].kill()
            while request(url, "SET 0 new") != b"+OK\r\n":
                if time.monotonic() > began + 120:
                    raise SystemExit("bench-cache: no write succeeded after the kill")
            took = time.monotonic() - began
            if request(url, "DBSIZE") != b":%d\r\n" % keys:
                raise SystemExit("bench-cache: keys are missing after the failover")
            say(f"kill {turn + 1} with {options.failover_mib} MiB: the next write after {took:.3f} s")
            rung.cluster.nodes[victim].start()
            until("the node has opened its replica", lambda: rung.has_replica(victim))
    finally:
        rung.end()


def main() -> None:
    """Compares them, each load by turns."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--bin", nargs="+", type=os.path.abspath, default=[str(BIN)])
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--bytes", type=int, default=64)
    parser.add_argument("--pipelines", default="1,16")
    parser.add_argument("--only", type=lambda text: text.split(","), default=list(KINDS))
    parser.add_argument("--connections", type=int, default=50)
    parser.add_argument("--durable", action="store_true")
    parser.add_argument("--failover-mib", type=int, default=0)
    parser.add_argument("--memory-for", type=float, default=0)
    parser.add_argument("--data-threads", type=int, default=0)
    options = parser.parse_args()
    require("redis-server", "memcached")
    options.rung, *other_builds = options.bin
    say(run(["uname", "-srm"]).strip() + f", {os.cpu_count()} processors")
    if options.data_threads:
        return measure_threads(options)
    if options.memory_for:
        return measure_memory(options)
    if options.failover_mib:
        return measure_failover(options)
    kinds = DURABLE_KINDS if options.durable else KINDS
    servers = {kind: kinds[kind](options.rung) for kind in options.only if kind in kinds}
    for build in other_builds:
        for kind in [it for it in options.only if it in kinds and issubclass(kinds[it], Rung)]:
            other = servers[f"{kind} {build}"] = kinds[kind](build)
            other.name += f" ({build})"
    lost = []
    try:
        for pipeline in map(int, options.pipelines.split(",")):
            for what in ["set", "get", "mget"] if pipeline == 1 else ["set", "get"]:
                found: dict[str, list[dict[str, float]]] = {kind: [] for kind in servers}
                for turn in range(options.rounds):
                    for kind, server in servers.items():
                        note(f"{what}, {pipeline} in a pipeline, round {turn + 1}: {kind}")
                        found[kind].append(measure(options, server, what, pipeline))
                say(f"\n{what}, {options.bytes} bytes, {pipeline} in a pipeline")
                say(f"{'':17} {'per second':>10} {'CPU us each':>11} {'median us':>10} {'p99 us':>8} {'Rung is':>8}")
                middle = {
                    kind: {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}
                    for kind, rounds in found.items()
                }
                load = f"{'Durable ' * options.durable}`{what.upper()}`, pipeline of {pipeline}"
                rows = {"Rung" if kind == "rung" else servers[kind].name: row for kind, row in middle.items()}
                record(f"{load}: per second", {name: row["rate"] for name, row in rows.items()})
                if what == "set":
                    record(f"{load}: CPU µs each", {name: row["cpu_us"] for name, row in rows.items()}, is_cost=True)
                for kind, row in middle.items():
                    ratio = middle["rung"]["rate"] / row["rate"] if "rung" in middle else 0.0
                    say(f"{servers[kind].name:17} {row['rate']:10.0f} {row['cpu_us']:11.2f} "
                        f"{row['median_us']:10.0f} {row['p99_us']:8.0f} {ratio:7.2f}x")
                    if 0 < ratio < 1:
                        lost.append(f"{what}, {pipeline} in a pipeline: {ratio:.2f} of {servers[kind].name}")
                if "far" in middle and "redis" in middle:
                    ratio = middle["far"]["rate"] / middle["redis"]["rate"]
                    say(f"key on another node: {ratio:.2f} of Redis")
                    if ratio < 1:
                        lost.append(f"{what}, {pipeline} in a pipeline, key on another node: {ratio:.2f} of Redis")
    finally:
        for server in servers.values():
            server.end()
    say("\nRung loses:" if lost else "\nRung loses nothing.")
    for line in lost:
        say(f"  {line}")


if __name__ == "__main__":
    main()
