#!/usr/bin/env python3
"""Measures the queues beside RabbitMQ with quorum queues and NATS with JetStream on disk, by
turns on the same machine: confirmed publishing with one job in flight and with 500, and
consuming with acknowledgements, on one node and on three. Prints jobs per second, CPU time
of all server processes per job, ratios, and what loses.

  scripts/bench.sh queue [--seconds 5] [--rounds 3] [--bytes 256] [--in-flight 1,500]
                         [--nodes 1,3] [--only rung,rabbitmq,nats]
"""

import argparse
import json
import os
import shutil
import socket
import statistics
import subprocess
import tempfile
import urllib.error
import urllib.request
from typing import Any

from db_contenders import TICKS, Nodes, children, note, processor_time, run, say, until
from harness import BIN, record, require

APP = "bench"
COOKIE = "bench-of-one-machine"


def tree_time(pid: int) -> int:
    """Ticks of a process and of all below it, those that have ended included."""
    return sum(processor_time(pid)) + sum(tree_time(child) for child in children(pid))


def free_ports(count: int) -> list[int]:
    """Ports that nobody has at the moment."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [one.getsockname()[1] for one in sockets]
    for one in sockets:
        one.close()
    return ports


def is_healthy(port: int) -> bool:
    """Whether a NATS server has found the others and a leader for its streams."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/healthz", timeout=1) as answer:
            return bool(answer.status == 200)
    except (OSError, urllib.error.URLError):
        return False


class Rung:
    """Nodes, and an app with queues and no processes."""

    name = "Rung"

    def __init__(self, binaries: str, folder: str, nodes: int) -> None:
        self.cluster = Nodes(binaries, nodes)
        app = os.path.join(folder, "app")
        os.mkdir(app)
        with open(os.path.join(app, "rung.toml"), "w", encoding="utf-8") as file:
            file.write(f'name = "{APP}"\ndomain = "bench.test"\n[web]\ncommand = "true"\ninstances = 0\n')
            file.write(f"[queue]\nreplicas = {nodes - 1}\n")
        self.cluster.ctl("deploy", app)
        self.url = until("the queues have a URL", self.ask_for_url)

    def ask_for_url(self) -> str | None:
        ctl = [os.path.join(self.cluster.bin, "ctl"), "--data", os.path.join(self.cluster.folder, "n1")]
        asked = subprocess.run([*ctl, "queue", "url", APP], capture_output=True, text=True, check=False)
        return asked.stdout.strip() if asked.returncode == 0 else None

    def processor_time(self) -> int:
        return int(self.cluster.processor_time())

    def end(self) -> None:
        self.cluster.end()


class Servers:
    """Processes of a server, each with its log."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, command: list[str], environment: dict[str, str] | None = None) -> None:
        with open(os.path.join(self.folder, f"{len(self.processes)}.log"), "wb") as log:
            process = subprocess.Popen(
                command, stdout=log, stderr=log, cwd=self.folder, env={**os.environ, **(environment or {})}
            )
        self.processes.append(process)

    def processor_time(self) -> int:
        return sum(tree_time(process.pid) for process in self.processes)

    def end(self) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait()


class RabbitMQ(Servers):
    """A quorum queue has a copy on each server."""

    name = "RabbitMQ"

    def __init__(self, _binaries: str, folder: str, nodes: int) -> None:
        super().__init__(folder)
        with open(os.path.join(folder, ".erlang.cookie"), "w", encoding="utf-8") as file:
            file.write(COOKIE)
        os.chmod(file.name, 0o400)
        *ports, epmd = free_ports(2 * nodes + 1)
        # Erlang would start its port mapper as a daemon, which outlives the benchmark.
        self.start(["epmd", "-address", "127.0.0.1", "-port", str(epmd)])
        self.environments = []
        for index in range(nodes):
            own = os.path.join(folder, str(index))
            os.mkdir(own)
            self.environments.append({
                "HOME": folder,
                "ERL_EPMD_ADDRESS": "127.0.0.1",
                "ERL_EPMD_PORT": str(epmd),
                "ERL_FLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
                "RABBITMQ_NODENAME": f"bench{index}@localhost",
                "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
                "RABBITMQ_NODE_PORT": str(ports[2 * index]),
                "RABBITMQ_DIST_PORT": str(ports[2 * index + 1]),
                "RABBITMQ_MNESIA_BASE": own,
                "RABBITMQ_LOG_BASE": own,
                "RABBITMQ_ENABLED_PLUGINS_FILE": os.path.join(own, "plugins"),
                "RABBITMQ_PID_FILE": os.path.join(own, "pid"),
            })
            self.start(["/usr/lib/rabbitmq/bin/rabbitmq-server"], self.environments[index])
        for index in range(nodes):
            self.control(index, "await_startup")
            if index:
                self.control(index, "stop_app")
                self.control(index, "join_cluster", "bench0@localhost")
                self.control(index, "start_app")
        self.url = f"amqp://guest:guest@127.0.0.1:{ports[0]}/%2f"

    def control(self, index: int, *arguments: str) -> str:
        def ask() -> str | None:
            command = ["/usr/lib/rabbitmq/bin/rabbitmqctl", *arguments]
            environment = {**os.environ, **self.environments[index]}
            done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
            return done.stdout or "done" if done.returncode == 0 else None

        return str(until(f"RabbitMQ's {arguments[0]} succeeds", ask, 120))


class Nats(Servers):
    """A stream on disk with a copy on each server. Unlike the others it answers before a job is
    on the disk: that is how it comes."""

    name = "NATS"

    def __init__(self, _binaries: str, folder: str, nodes: int) -> None:
        super().__init__(folder)
        ports = free_ports(3 * nodes)
        routes = ", ".join(f"nats-route://127.0.0.1:{port}" for port in ports[nodes : 2 * nodes])
        for index in range(nodes):
            path = os.path.join(folder, f"{index}.conf")
            with open(path, "w", encoding="utf-8") as file:
                file.write(f'server_name: n{index}\nlisten: "127.0.0.1:{ports[index]}"\n')
                file.write(f'http: "127.0.0.1:{ports[2 * nodes + index]}"\n')
                file.write(f'jetstream {{ store_dir: "{folder}/{index}" }}\n')
                if nodes > 1:
                    file.write(f'cluster {{ name: bench, listen: "127.0.0.1:{ports[nodes + index]}"')
                    file.write(f", routes: [{routes}] }}\n")
            self.start(["nats-server", "-c", path])
        for port in ports[2 * nodes :]:
            until("NATS is healthy", lambda port=port: is_healthy(port))
        self.url = f"nats://127.0.0.1:{ports[0]}"


KINDS: dict[str, type[Rung] | type[RabbitMQ] | type[Nats]] = {"rung": Rung, "rabbitmq": RabbitMQ, "nats": Nats}


def measure(options: argparse.Namespace, kind: str, nodes: int, in_flight: int) -> dict[str, dict[str, float]]:
    """Figures for publishing and for consuming, on servers of its own."""
    folder = tempfile.mkdtemp(prefix="rung-bench-queue-")
    server = KINDS[kind](options.rung, folder, nodes)
    try:
        command = [os.path.join(options.rung, "queue-load"), server.url, "--copies", str(nodes)]
        command += ["--in-flight", str(in_flight), "--seconds", str(options.seconds), "--bytes", str(options.bytes)]
        before = server.processor_time()
        load = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert load.stdin and load.stdout
        found = {}
        for turn in range(2):
            line = load.stdout.readline()
            if not line:
                raise SystemExit(f"bench-queue: the load on {server.name} failed; its logs are in {folder}")
            after = server.processor_time()
            figures: dict[str, Any] = json.loads(line)
            jobs = max(figures["jobs"], 1)
            found[figures["what"]] = {
                "rate": jobs / figures["seconds"],
                "cpu_us": (after - before) / TICKS / jobs * 1e6,
                "median_ms": figures["median_ms"],
                "p99_ms": figures["p99_ms"],
            }
            before = after
            if turn == 0:
                # It waits for this before it consumes.
                load.stdin.write("\n")
                load.stdin.flush()
        load.wait()
    finally:
        server.end()
    shutil.rmtree(folder)
    return found


def compare(options: argparse.Namespace, nodes: int, in_flight: int) -> list[str]:
    """Prints a table, and returns what Rung loses."""
    found: dict[str, list[dict[str, dict[str, float]]]] = {kind: [] for kind in options.only}
    for turn in range(options.rounds):
        for kind in options.only:
            note(f"{nodes} nodes, {in_flight} in flight, round {turn + 1}: {kind}")
            found[kind].append(measure(options, kind, nodes, in_flight))
    lost = []
    for what in ["publish", "consume"]:
        say(f"\n{what}, {nodes} node{'s' * (nodes > 1)}, {in_flight} in flight, {options.bytes} bytes")
        say(f"{'':10} {'jobs/s':>9} {'CPU us/job':>11} {'median ms':>10} {'p99 ms':>8} {'Rung is':>8}")
        middle = {
            kind: {name: statistics.median(one[what][name] for one in all_of) for name in all_of[0][what]}
            for kind, all_of in found.items()
        }
        load = f"{what.title()}, {nodes} node{'s' * (nodes > 1)}, {in_flight} in flight"
        if what == "publish" or in_flight > 1:
            record(f"{load}: jobs per second", {KINDS[kind].name: row["rate"] for kind, row in middle.items()})
            record(f"{load}: CPU µs each", {KINDS[kind].name: row["cpu_us"] for kind, row in middle.items()}, is_cost=True)
        for kind, row in middle.items():
            ratio = middle["rung"]["rate"] / row["rate"] if "rung" in middle else 0.0
            say(f"{KINDS[kind].name:10} {row['rate']:9.0f} {row['cpu_us']:11.1f} {row['median_ms']:10.2f} "
                f"{row['p99_ms']:8.2f} {ratio:7.2f}x")
            if 0 < ratio < 1:
                lost.append(f"{what}, {nodes} nodes, {in_flight} in flight: {ratio:.2f} of {KINDS[kind].name}")
    return lost


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--bin", dest="rung", default=str(BIN))
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--bytes", type=int, default=256)
    parser.add_argument("--in-flight", default="1,500")
    parser.add_argument("--nodes", default="1,3")
    parser.add_argument("--only", type=lambda text: text.split(","), default=list(KINDS))
    options = parser.parse_args()
    require(*(f"{kind}-server" for kind in options.only if kind != "rung"))
    options.rung = os.path.abspath(options.rung)
    say(run(["uname", "-srm"]).strip() + f", {os.cpu_count()} processors")
    lost = []
    for nodes in map(int, options.nodes.split(",")):
        for in_flight in map(int, options.in_flight.split(",")):
            lost += compare(options, nodes, in_flight)
    say("\nRung loses:" if lost else "\nRung loses nothing.")
    for line in lost:
        say(f"  {line}")


if __name__ == "__main__":
    main()
