#!/usr/bin/env python3
"""Compares a site that has many customers' domains, each with a certificate, with one that has a single one."""

import argparse
import contextlib
import http.client
import json
import random
import socket
import ssl
import statistics
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness import BIN, Cluster, Node, cluster, wait_for

HANDSHAKES, REQUESTS = 400, 4000
PAGE = b"\r\n\r\ndesk"


def openssl(folder: Path, options: str) -> str:
    return subprocess.run(["openssl", "req", "-x509", *options.split()], cwd=folder, check=True, capture_output=True, text=True).stdout


def post(node: Node, path: str, body: object) -> Any:
    """A request to the admin API, which is faster than starting `ctl`."""
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(str(node.data / "admin.sock"))
        connection.request("POST", f"/api/v1/{path}", json.dumps(body))
        response = connection.getresponse()
        assert response.status < 300, response.read()
        return json.load(response)


def create_site(rung: Cluster, domains: Sequence[str], authority: Path) -> None:
    site = rung.folder / "desk"
    site.mkdir()
    (site / "index.html").write_text("desk")
    (site / "rung.toml").write_text('name = "desk"\ndomain = "desk.test"\n[static]\ndir = "."\n')
    rung.ctl("deploy", str(site))
    for start in range(0, len(domains), 1000):
        rung.ctl("domain", "add", "desk", *domains[start : start + 1000])
    key = (authority / "key").read_text()
    for domain in domains:
        names = f"-subj /CN={domain} -addext subjectAltName=DNS:{domain} -addext basicConstraints=CA:false"
        chain = openssl(authority, f"-key key -CA ca -CAkey ca.key {names}") + (authority / "ca").read_text()
        certificate = post(rung.nodes[0], "roles/lb/certificates/read", {"chain": chain, "key": key})
        post(rung.nodes[0], "operations", {"change": {"kind": "certificates", "change": {"add": {"certificate": certificate, "key": key}}}})


def visit(tls: ssl.SSLContext, node: Node, domain: str, requests: int = 1) -> bool:
    """Whether the node serves the page, with the domain's certificate."""
    with contextlib.suppress(OSError), socket.create_connection((node.address, 8443), timeout=30) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with tls.wrap_socket(plain, server_hostname=domain) as connection:
            for _ in range(requests):
                connection.sendall(f"GET / HTTP/1.1\r\nHost: {domain}\r\n\r\n".encode())
                if not connection.recv(4096).endswith(PAGE):
                    return False
            return True
    return False


def costs(tls: ssl.SSLContext, node: Node, domains: Sequence[str]) -> tuple[float, float]:
    """The node's CPU microseconds for a connection with one request, and for a further request."""
    started = node.cpu_seconds()
    assert all(visit(tls, node, it) for it in random.choices(domains, k=HANDSHAKES))
    connected = node.cpu_seconds()
    assert visit(tls, node, random.choice(domains), REQUESTS)
    return (connected - started) * 1e6 / HANDSHAKES, (node.cpu_seconds() - connected) * 1e6 / REQUESTS


def wait_served(tls: ssl.SSLContext, node: Node, domains: Sequence[str]) -> None:
    waiting = list(domains)

    def is_complete() -> bool:
        while waiting and visit(tls, node, waiting[-1]):
            waiting.pop()
        return not waiting

    wait_for("every domain", is_complete, 600)
    print(f"{node.name} serves {len(domains)} domains, in {node.memory_mib():.0f} MiB", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--domains", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args()
    single, domains = ["c.test"], [f"c{number}.test" for number in range(options.domains)]
    with cluster(BIN) as one, cluster(BIN) as many:
        for files in ("-keyout key", "-keyout ca.key -out ca"):
            openssl(one.folder, f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes {files} -subj /CN=ca")
        tls = ssl.create_default_context(cafile=one.folder / "ca")
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        for rung, names in ((one, single), (many, domains)):
            create_site(rung, names, one.folder)
            wait_served(tls, rung.nodes[0], names)
        rounds = [(costs(tls, one.nodes[0], single), costs(tls, many.nodes[0], domains)) for _ in range(options.rounds)]
        for column, what in enumerate(["handshake", "request"]):
            few, lots = (statistics.median(it[side][column] for it in rounds) for side in (0, 1))
            ratio = statistics.median(it[1][column] / it[0][column] for it in rounds)
            print(f"{what}: {few:.0f} µs with one domain, {lots:.0f} µs with all; paired ratio {ratio:.2f}", flush=True)
        times = []
        for number in range(5):
            started = time.monotonic()
            many.ctl("domain", "add", "desk", f"new{number}.test")
            times.append(time.monotonic() - started)
        print(f"adding a domain: at most {max(times):.2f} s", flush=True)
        started = time.monotonic()
        joined = many.add_node()
        many.ctl("scale", "lb", "2")
        print(f"a node joins: {time.monotonic() - started:.1f} s", flush=True)
        wait_served(tls, joined, domains)
        print(f"it has served each once after {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
