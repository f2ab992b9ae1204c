#!/usr/bin/env python3
"""Measures one app's requests while another holds paused downloads and idle WebSockets.

    scripts/bench.sh isolation [--bin target/release] [--downloads 2000] [--websockets 7000]

Clients connect to n1, and all instances and stores are on n2. The script fails if a request does,
or if a node grows by more than 1 GiB. It needs PostgreSQL, and the Python packages psycopg, pika
and redis, which scripts/test.sh installs in target/test-clients/python.
"""

# test: slice; traffic::isolation --downloads 150 --websockets 100 --requests 10

import argparse
import http.client
import resource
import shutil
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pika  # type: ignore[import-untyped]
import psycopg
import redis
from harness import BIN, Cluster, Node, cluster, wait_for

MAX_GROWTH_MIB = 1024
TIMEOUT_SECONDS = 60
DOWNLOAD = "GET /bytes?n=100000000 HTTP/1.1\r\nHost: video.test\r\n\r\n"
WEBSOCKET = (
    "GET /echo HTTP/1.1\r\nHost: video.test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)

Probe = Callable[[], object]


def deploy(rung: Cluster, binaries: Path, name: str, sections: str) -> None:
    folder = rung.folder / name
    folder.mkdir()
    shutil.copy(binaries / "hello", folder)
    web = '[web]\ncommand = "ulimit -n $(ulimit -Hn); exec ./hello"\nhealth = "/up"\n'
    (folder / "rung.toml").write_text(f'name = "{name}"\ndomain = "{name}.test"\n{web}{sections}')
    rung.ctl("deploy", str(folder))


def page_probe(node: Node) -> Probe:
    connection = http.client.HTTPConnection(node.address, 8080, timeout=TIMEOUT_SECONDS)

    def get() -> None:
        connection.request("GET", "/up", headers={"Host": "shop.test"})
        if (body := connection.getresponse().read()) != b"up\n":
            sys.exit(f"a page failed: {body!r}")

    return get


def sql_probe(node: Node, database: str) -> Probe:
    url = node.ctl("db", "url", database).strip()
    connection = psycopg.connect(url, autocommit=True, connect_timeout=TIMEOUT_SECONDS)
    connection.execute("CREATE TABLE IF NOT EXISTS visits (n int)")
    return lambda: connection.execute("INSERT INTO visits VALUES (1)")


def queue_probe(node: Node) -> Probe:
    url = pika.URLParameters(node.ctl("queue", "url", "shop").strip())
    channel = pika.BlockingConnection(url).channel()
    channel.queue_declare("jobs", durable=True)
    channel.confirm_delivery()
    return lambda: channel.basic_publish("", "jobs", b"job", pika.BasicProperties(delivery_mode=2))


def p99_ms(node: Node, requests: int) -> dict[str, float]:
    """Opens new sessions, and sends their requests in rotation."""
    keys = redis.Redis.from_url(node.ctl("redis", "url", "shop").strip())
    probes: dict[str, Probe] = {
        "page": page_probe(node),
        "embedded": sql_probe(node, "embedded"),
        "PostgreSQL": sql_probe(node, "pg"),
        "queue": queue_probe(node),
        "Redis": lambda: keys.incr("visits"),
    }
    samples: dict[str, list[float]] = {name: [] for name in probes}
    for _ in range(requests):
        for name, probe in probes.items():
            began = time.monotonic()
            probe()
            samples[name].append(1000 * (time.monotonic() - began))
    return {name: sorted(times)[requests * 99 // 100] for name, times in samples.items()}


def hold(node: Node, request: str, status: int) -> socket.socket:
    """Reads the status of a response, and nothing else."""
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    client.settimeout(TIMEOUT_SECONDS)
    client.connect((node.address, 8080))
    client.sendall(request.encode())
    if (line := client.recv(12)) != b"HTTP/1.1 %d" % status:
        sys.exit(f"{request.splitlines()[0]}: {line!r}")
    return client


def metric(node: Node, name: str) -> float:
    connection = http.client.HTTPConnection(node.address, 7401, timeout=TIMEOUT_SECONDS)
    connection.request("GET", "/metrics")
    lines = connection.getresponse().read().decode().splitlines()
    return max(float(line.split()[-1]) for line in lines if line.startswith(name))


def buffers_are_full(node: Node) -> bool:
    before = metric(node, "rung_mesh_received_bytes")
    time.sleep(1)
    return metric(node, "rung_mesh_received_bytes") - before < 100_000


def measure(rung: Cluster, options: argparse.Namespace) -> None:
    front = rung.add_node("--roles", "control,lb")
    rung.add_node("--roles", "web,db,queue,redis")
    deploy(rung, options.bin, "video", "")
    deploy(rung, options.bin, "shop", "[queue]\n[redis]\n")
    rung.ctl("db", "create", "embedded", "--engine", "embedded")
    rung.ctl("db", "create", "pg", "--engine", "postgres")
    usual = p99_ms(front, options.requests)
    memory = {node: node.memory_mib() for node in rung.nodes}

    held = [hold(front, WEBSOCKET, 101) for _ in range(options.websockets)]
    held += [hold(front, DOWNLOAD, 200) for _ in range(options.downloads)]
    wait_for("the downloads to stall", lambda: buffers_are_full(front))
    loaded = p99_ms(front, options.requests)
    if (streams := metric(front, 'rung_limit_used{limit="http-streams"')) < len(held):
        sys.exit(f"only {streams:.0f} of {len(held)} streams are still open")

    for name, p99 in loaded.items():
        print(f"{name:10} p99 {p99:6.2f} ms, usually {usual[name]:6.2f} ms")
    growth = {node.name: node.memory_mib("VmHWM") - before for node, before in memory.items()}
    print(", ".join(f"{name} grew by {mib:.0f} MiB" for name, mib in growth.items()))
    if max(growth.values()) > MAX_GROWTH_MIB:
        sys.exit(f"a node grew by more than {MAX_GROWTH_MIB} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--downloads", type=int, default=2000)
    parser.add_argument("--websockets", type=int, default=7000)
    parser.add_argument("--requests", type=int, default=2000)
    options = parser.parse_args()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with cluster(options.bin, nodes=0) as rung:
        measure(rung, options)


if __name__ == "__main__":
    main()
