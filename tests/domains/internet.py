"""A resolver and a CA for customers' domains, in a network namespace of their own."""

import contextlib
import json
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from harness import Cluster, Node, wait_for

RESOLVER = "127.0.0.53"
DIRECTORY = "https://127.0.0.1:14000/dir"
CONFIG = f"""server:
    interface: {RESOLVER}
    username: ""
    chroot: ""
    pidfile: ""
    use-syslog: no
    verbosity: 0
    local-zone: "." static
    local-zone: "silent.test." deny
"""
# Pebble 2.4 deadlocks when it creates an order beside other requests, so it gets one at a time.
PROXY = """defaults
    mode http
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    timeout queue 1m
listen ca
    bind 127.0.0.1:14000 ssl crt ca.pem
    http-reuse always
    server pebble 127.0.0.1:14001 ssl verify none maxconn 1
"""


def isolate() -> None:
    """Runs the script again with its own network and mounts."""
    if "RUNG_DOMAINS_ISOLATED" not in os.environ:
        os.environ.update(RUNG_DOMAINS_ISOLATED="1", NO_PROXY="*")
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


class Internet:
    """Names below `silent.test` get no response from the resolver."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self.stack, self.config = folder, stack, CONFIG
        (folder / "resolv.conf").write_text(f"nameserver {RESOLVER}\n")
        subprocess.run(["mount", "--bind", folder / "resolv.conf", "/etc/resolv.conf"], check=True)
        (folder / "unbound.conf").write_text(self.config)
        self.resolver = self.spawn("/usr/sbin/unbound", "-d", "-c", "unbound.conf")
        key = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.crt -subj /CN=ca"
        names = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:false"
        subprocess.run(["openssl", *key.split(), *names.split()], cwd=folder, check=True, capture_output=True)
        addresses = {"listenAddress": "127.0.0.1:14001", "managementListenAddress": "127.0.0.1:15000"}
        settings = {"certificate": "ca.crt", "privateKey": "ca.key", "httpPort": 8080, "tlsPort": 1}
        (folder / "pebble.json").write_text(json.dumps({"pebble": addresses | settings}))
        self.spawn("env", "PEBBLE_VA_NOSLEEP=1", "pebble", "-config", "pebble.json", "-dnsserver", f"{RESOLVER}:53")
        (folder / "ca.pem").write_text((folder / "ca.crt").read_text() + (folder / "ca.key").read_text())
        (folder / "haproxy.cfg").write_text(PROXY)
        self.spawn("/usr/sbin/haproxy", "-db", "-f", "haproxy.cfg")
        wait_for("the CA", self.root)
        self.tls = ssl.create_default_context(cadata=self.root())
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def spawn(self, *command: str) -> subprocess.Popen[bytes]:
        command = ("setpriv", "--pdeathsig", "KILL", *command)
        process = self.stack.enter_context(subprocess.Popen(command, cwd=self.folder, stdout=subprocess.DEVNULL))
        self.stack.callback(process.kill)
        return process

    def root(self) -> str:
        context = ssl.create_default_context(cafile=self.folder / "ca.crt")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with contextlib.suppress(OSError), urllib.request.urlopen("https://127.0.0.1:15000/roots/0", context=context) as response:
            return str(response.read().decode())
        return ""

    def point(self, zone: str, address: str) -> None:
        """Gives every name in the zone this address."""
        self.config += f'    local-zone: "{zone}." redirect\n    local-data: "{zone}. A {address}"\n'
        (self.folder / "unbound.conf").write_text(self.config)
        self.resolver.terminate()
        self.resolver.wait()
        self.resolver = self.spawn("/usr/sbin/unbound", "-d", "-c", "unbound.conf")
        query = ["getent", "hosts", zone]
        wait_for("the resolver", lambda: subprocess.run(query, check=False, capture_output=True).returncode == 0)

    def serve(self, rung: Cluster, zone: str) -> None:
        """Deploys the static site `desk`, to which the names in the zone point."""
        self.point(zone, rung.nodes[0].address)
        site = rung.folder / "desk"
        (site / "public").mkdir(parents=True)
        (site / "public/index.html").write_text("desk")
        (site / "rung.toml").write_text(f'name = "desk"\ndomain = "desk.{zone}"\n[static]\ndir = "public"\n')
        rung.ctl("deploy", str(site))
        rung.ctl("cert", "auto", "--authority", DIRECTORY, "--ca", str(self.folder / "ca.crt"))

    def connect(self, node: Node, domain: str) -> ssl.SSLSocket:
        """Fails unless the node has a certificate of the CA for the domain."""
        return self.tls.wrap_socket(socket.create_connection((node.address, 8443), timeout=30), server_hostname=domain)

    def serves(self, node: Node, domain: str) -> bool:
        with contextlib.suppress(OSError), self.connect(node, domain) as connection:
            return get(connection, domain)
        return False


@contextlib.contextmanager
def internet() -> Iterator[Internet]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        yield Internet(Path(folder), stack)


def get(connection: ssl.SSLSocket, domain: str) -> bool:
    connection.sendall(f"GET / HTTP/1.1\r\nHost: {domain}\r\n\r\n".encode())
    response = connection.recv(4096)
    while response.startswith(b"HTTP/1.1 200") and not response.endswith(b"\r\n\r\ndesk") and (more := connection.recv(4096)):
        response += more
    return response.endswith(b"\r\n\r\ndesk")


def add(rung: Cluster, domains: Sequence[str]) -> None:
    for start in range(0, len(domains), 1000):
        rung.ctl("domain", "add", "desk", *domains[start : start + 1000])


def listed(rung: Cluster) -> dict[str, Any]:
    return {it["domain"]: it for it in json.loads(rung.ctl("domain", "ls", "desk", "-o", "json"))}
