"""Runs the keepalived and HAProxy configurations of "Fail over the public address" on three hosts.

    sudo PYTHONPATH=scripts/bench python3 tests/public_address.py [Keepalived | HAProxy]

Each host is a network namespace. Their bridge and the visitors are in another one.
"""

# test: long, exclusive; traffic::keepalived Keepalived
# test: long, slow; traffic::haproxy HAProxy

import contextlib
import hashlib
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
import time
import unittest

from harness import BIN, ROOT, cluster, wait_for

GUIDE = (ROOT / "docs/how-to/fail-over-the-public-address.md").read_text()
DOMAIN, FLOATING = "hello.example.org", ["203.0.113.100", "2001:db8::100"]
FAILOVER_SECONDS = 5
PROVIDER = f"""server:
    interface: 10.0.0.254
    access-control: 10.0.0.0/24 allow
    username: ""
    chroot: ""
    pidfile: ""
    use-syslog: no
    local-zone: "." static
    local-data: "{DOMAIN}. A {FLOATING[0]}"
    local-data: "{DOMAIN}. AAAA {FLOATING[1]}"
""" + "".join(f'    local-data: "www.{DOMAIN}. A 203.0.113.{number}"\n' for number in (1, 2, 3))


def blocks(heading):
    """The code blocks in a section of the guide."""
    section = GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"(?:^    .*\n)+", section, re.MULTILINE)


def ip(*commands, prefix=()):
    return subprocess.check_output([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True)


def status(address, port=80, path="/", timeout=5):
    """The status of a request on a new connection, or None."""
    connection = http.client.HTTPConnection(address, port, timeout=timeout)
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
        connection.request("GET", path, headers={"Host": DOMAIN})
        return connection.getresponse().status
    return None


def readiness(node):
    return status(node.address, 7401, "/readyz?role=lb")


class Hosts(unittest.TestCase):
    def spawn(self, *command, **options):
        process = self.enterContext(subprocess.Popen(["setpriv", "--pdeathsig", "TERM", *command], **options))
        self.addCleanup(process.terminate)
        return process

    def write(self, name, text):
        (self.rung.folder / name).write_text(text)
        return str(self.rung.folder / name)

    def add_host(self, number):
        """Returns the command prefix that runs a program there."""
        host = self.spawn("unshare", "--net", "sh", "-c", "echo; exec sleep infinity", stdout=subprocess.PIPE)
        host.stdout.readline()
        prefix = ["nsenter", "--net", "--target", str(host.pid)]
        ip(f"link add n{number} up master site type veth peer eth0 netns {host.pid}")
        self.addCleanup(ip, f"link delete n{number}")
        self.configure("eth0", number, prefix)
        return prefix

    def configure(self, device, number, prefix=()):
        addresses = [f"10.0.0.{number}/24", f"203.0.113.{number}/24", f"2001:db8::{number}/64 nodad"]
        ip("link set lo up", f"link set {device} up", *(f"address add {it} dev {device}" for it in addresses), prefix=prefix)

    def start(self, command):
        """Starts three nodes with the options of a `rungd` command, and deploys an app."""
        ip("link add site address 02:00:00:00:00:01 type bridge mcast_snooping 0")
        self.addCleanup(ip, "link delete site")
        self.configure("site", 254)
        hosts = {number: self.add_host(number) for number in (1, 2, 3)}
        self.rung = self.enterContext(cluster(BIN, nodes=0))
        for number, prefix in hosts.items():
            options = [*command.split()[3:], "--public", f"203.0.113.{number}", "--http", "80", "--https", "443"]
            self.rung.add_node(*options, address=f"10.0.0.{number}", prefix=prefix)
        wait_for("the roles", self.rung.is_settled)
        app = self.rung.folder / "app"
        app.mkdir()
        shutil.copy(BIN / "hello", app)
        self.write("app/rung.toml", f"name = 'hello'\ndomain = '{DOMAIN}'\n[web]\ncommand = './hello'\ninstances = 3\n")
        self.rung.ctl("deploy", str(app))
        self.wait_until_normal()

    def wait_until_normal(self):
        wait_for("load balancers on n1 and n2", lambda: list(map(readiness, self.rung.nodes)) == [200, 200, 503])
        wait_for("the stand-in to close", lambda: status("203.0.113.3") is None)
        wait_for("redundancy", lambda: self.rung.ctl("can-lose", "1"))

    def dns_check(self, *options):
        return json.loads(self.rung.ctl("dns", "check", DOMAIN, "-o", "json", *options))

    def addresses_to_publish(self):
        return [it["data"] for it in self.dns_check("--offline")["provider_records"] if it["name"] == DOMAIN]


class Keepalived(Hosts):
    def test_the_address_moves(self):
        command, config = blocks("A floating address")
        self.start(command)
        for number, node in enumerate(self.rung.nodes):
            own = config.replace(node.address, "PEER").replace("10.0.0.1", node.address).replace("PEER", "10.0.0.1")
            path = self.write(f"{node.name}.conf", own.replace("priority 200", f"priority {200 - 50 * number}"))
            self.spawn(*node.prefix, "keepalived", "-nlGP", "-f", path, "-p", f"{path}.pid", "-r", f"{path}.vrrp")

        node = self.holder()
        with self.failover("rungd is killed"):
            node.kill()
        node.start()
        node = self.holder()
        with self.failover("the host is silent"):
            ip(f"link set {node.name} nomaster")
        ip(f"link set {node.name} master site")
        self.holder()
        self.check_records()
        self.check_certificate()

        survivor, *others = self.rung.nodes
        for node in others:
            node.kill()
        wait_for("the loss of the quorum", lambda: not self.rung.status()["cluster"].get("leader"))
        self.assertEqual(readiness(survivor), 200)

    def holder(self):
        def holders():
            return [it for it in self.rung.nodes if FLOATING[0] in ip("address show", prefix=it.prefix)]

        self.wait_until_normal()
        wait_for("one holder that serves", lambda: len(holders()) == 1 and all(status(it) == 200 for it in FLOATING))
        return holders()[0]

    @contextlib.contextmanager
    def failover(self, fault):
        started = time.monotonic()
        yield
        for address in FLOATING:
            wait_for(address, lambda address=address: status(address, timeout=0.3) == 200)
        seconds = time.monotonic() - started
        print(f"{fault}: both addresses serve after {seconds:.1f} s", flush=True)
        self.assertLess(seconds, FAILOVER_SECONDS)

    def check_records(self):
        def problems():
            findings = self.dns_check("--resolver", "10.0.0.254")["findings"]
            return [it["message"] for it in findings if it["check"] == "provider"]

        self.spawn("unbound", "-d", "-c", self.write("unbound.conf", PROVIDER))
        wait_for("the provider", lambda: "looked up" not in str(problems()))
        self.assertEqual(problems(), [f"www.{DOMAIN} points to 203.0.113.3, but no load balancer runs on n3"])
        self.assertEqual(self.addresses_to_publish(), FLOATING)

    def check_certificate(self):
        ca, key = self.write("ca.crt", ""), self.write("ca.key", "")
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca"
        request += " -addext subjectAltName=IP:10.0.0.254 -addext basicConstraints=CA:FALSE"
        subprocess.run([*request.split(), "-out", ca, "-keyout", key], check=True)
        config = {"listenAddress": "10.0.0.254:14000", "certificate": ca, "privateKey": key, "httpPort": 80}
        path = self.write("pebble.json", json.dumps({"pebble": config}))
        self.spawn("env", "PEBBLE_VA_NOSLEEP=1", "pebble", "-config", path, "-dnsserver", "10.0.0.254:53")
        wait_for("the CA", lambda: status("10.0.0.254", 14000))
        self.rung.ctl("cert", "auto", "--authority", "https://10.0.0.254:14000/dir", "--ca", ca)

        def is_issued(address):
            return b"Pebble" in ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate((address, 443), timeout=10))

        wait_for("the certificate", lambda: all(map(is_issued, FLOATING)))


class Visitor(threading.Thread):
    """Sends requests to HAProxy, and retries none."""

    def __init__(self, connection_header):
        super().__init__(daemon=True)
        self.headers = {"Host": DOMAIN, "Connection": connection_header}
        self.results, self.finished = [], threading.Event()

    def run(self):
        with contextlib.closing(http.client.HTTPConnection("203.0.113.254", timeout=30)) as connection:
            while not self.finished.wait(0.05):
                try:
                    connection.request("GET", "/", headers=self.headers)
                    response = connection.getresponse()
                    response.read()
                    self.results.append(response.status)
                except (OSError, http.client.HTTPException) as error:
                    self.results.append(repr(error))
                    connection.close()


class HAProxy(Hosts):
    def test_maintenance_fails_no_request(self):
        command, config = blocks("A cloud load balancer")
        self.start(command)
        # Retries would hide a port that closes too early.
        path = self.write("haproxy.cfg", f"global\nmaxconn 100\n{config}retries 0\n")
        self.spawn("haproxy", "-db", "-f", path)
        wait_for("the first health checks", lambda: all(status("203.0.113.254") == 200 for _ in range(6)))

        with self.visitors("drain"):
            self.rung.ctl("node", "drain", "n1")
            self.assertIsNone(status("203.0.113.1"), "the drain has finished before the port closed")
            self.assertEqual(self.addresses_to_publish(), ["203.0.113.1", "203.0.113.2"])
            self.rung.ctl("node", "uncordon", "n1")
        with self.visitors("restart"):
            self.rung.nodes[1].stop()
            self.rung.nodes[1].start()
        binary = self.rung.folder / "next"
        binary.write_bytes((BIN / "rungd").read_bytes() + b"another checksum")
        with self.visitors("upgrade"):
            self.rung.ctl("upgrade", "--to", str(binary), "--sha256", hashlib.sha256(binary.read_bytes()).hexdigest())

    @contextlib.contextmanager
    def visitors(self, operation):
        visitors = [Visitor(header) for header in ("close", "keep-alive", "keep-alive")]
        for visitor in visitors:
            visitor.start()
            self.addCleanup(visitor.finished.set)
        yield
        self.wait_until_normal()
        for visitor in visitors:
            visitor.finished.set()
            visitor.join()
        results = [result for visitor in visitors for result in visitor.results]
        print(f"{operation}: {results.count(200)} of {len(results)} requests succeeded", flush=True)
        with self.subTest(operation):
            self.assertEqual(set(results), {200})


if __name__ == "__main__":
    if os.geteuid() != 0:
        print("SKIPPED public_address: network namespaces need root")
    elif "RUNG_HOSTS_ISOLATED" in os.environ:
        unittest.main()
    else:
        # D-Bus crosses network namespaces.
        os.environ.update(RUNG_HOSTS_ISOLATED="1", NO_PROXY="*", DBUS_SYSTEM_BUS_ADDRESS="unix:path=/nonexistent")
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv])
