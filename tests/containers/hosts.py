"""On each kind of host, a container serves and calls out, and the traffic of others does not change.

The `long` tier runs all hosts, and the others two. `RUNG_TEST_HOSTS="ufw vpn"` selects them.
"""

import contextlib
import ctypes
import itertools
import json
import multiprocessing
import os
import sys
from pathlib import Path

from harness import ROOT, cluster, wait_for
from support import (
    NODE,
    OUTSIDE,
    background,
    build,
    deploy,
    doctor,
    expect,
    get,
    neighbor,
    network_settings,
    root,
    run,
    server,
    write,
)

NEW_NETWORK_AND_MOUNTS = 0x4002_0000
PRIVATE_HOST, OUTSIDE_6, NODE_6 = "192.0.2.9", "2001:db8:1::1", "2001:db8:1::5"
BUS = """<busconfig><listen>{}</listen><policy context="default">
<allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"""
STATEFUL = """table inet filter {
    chain input { type filter hook input priority 0; policy drop; ct state established,related accept; iif lo accept; meta l4proto ipv6-icmp accept; }
    chain forward { type filter hook forward priority 0; policy drop; ct state established,related accept; }
}
"""
# A TCP reset that belongs to no connection, and is therefore not translated.
STRAY_RESET = f"""
import socket, struct
header = struct.pack(">HHIIBBHHH", 5000, 9000, 1, 0, 0x50, 4, 0, 0, 0)
socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP).sendto(header, ("{OUTSIDE}", 0))
"""


def call(address):
    """A command that prints the source address that the server sees."""
    return f"busybox nc -w 3 {address} 9000 </dev/null 2>/dev/null || true"


class Host:
    """A machine between a public and a private network."""

    def __init__(self, binaries, stack):
        self.binaries, self.enter = binaries, stack.enter_context
        run("ip link set lo up; sysctl net.ipv4.ip_forward=0 net.ipv4.conf.all.rp_filter=2 net.ipv6.conf.default.accept_dad=0")
        self.outside = self.enter(neighbor("eth0", NODE, OUTSIDE))
        private = self.enter(neighbor("eth1", "192.0.2.1", PRIVATE_HOST))
        for interface, prefix, there in [("eth0", "2001:db8:1:", self.outside), ("eth1", "2001:db8:2:", private)]:
            run(f"""
                ip address add {prefix}:5/64 dev {interface} nodad
                {there} ip address add {prefix}:1/64 dev eth0 nodad
                {there} ip route add ::/0 via {prefix}:5
            """)
        run(f"ip route add default via {OUTSIDE}; ip route add ::/0 via {OUTSIDE_6}")
        wait_for("IPv6", lambda: run(call(OUTSIDE_6)) and run(call("2001:db8:2::1")))
        self.parties = {"": [], self.outside: [OUTSIDE, OUTSIDE_6], private: [PRIVATE_HOST, "2001:db8:2::1"]}
        self.sources = {OUTSIDE: NODE, OUTSIDE_6: NODE_6}

    def traffic(self):
        pairs = [(client, it) for client, other in itertools.permutations(self.parties, 2) for it in self.parties[other]]
        script = "".join(f'echo "[{client}] to {it}: [$({client} {call(it)})]" &\n' for client, it in pairs)
        return sorted(run(script + "wait").splitlines())

    @contextlib.contextmanager
    def container(self):
        with cluster(self.binaries) as self.rung:
            deploy(self.rung, "box", 'image.reference = "box"\nweb.instances = 1')
            self.inside = f"nsenter -n -t {self.rung.status()['apps'][0]['web']['instances'][0]['pid']}"
            yield

    def calls_out(self):
        return all(run(f"{self.inside} {call(it)}") == source for it, source in self.sources.items())

    def check_container(self):
        expect(get(self.rung, "box.test"), "hello")
        wait_for("the container to call out", self.calls_out, 60)
        expect(doctor(self.rung, "containers"), [])

    @contextlib.contextmanager
    def unchanged(self):
        """Runs a container, and compares the host before, during and after."""
        traffic, settings = self.traffic(), network_settings()
        with self.container():
            yield
            expect(self.traffic(), traffic)
        expect(self.traffic(), traffic)
        expect(network_settings(), settings)

    def start_podman(self):
        """Creates a dual-stack network with Podman's network program."""
        pid = self.enter(server())
        subnets = [{"subnet": "172.18.0.0/24", "gateway": "172.18.0.1"}, {"subnet": "fd00:18::/64", "gateway": "fd00:18::1"}]
        network = {"name": "pod", "id": "pod", "driver": "bridge", "network_interface": "pod0", "subnets": subnets}
        write("pod.json", json.dumps({
            "container_id": "pod",
            "container_name": "pod",
            "networks": {"pod": {"interface_name": "eth0", "static_ips": ["172.18.0.2", "fd00:18::2"]}},
            "network_info": {"pod": network | {"dns_enabled": False, "internal": False, "ipv6_enabled": True}},
        }))
        run(f"/usr/lib/podman/netavark --config . setup /proc/{pid}/ns/net <pod.json")
        there = f"nsenter -n -t {pid}"
        wait_for("Podman's network", lambda: all(run(f"{there} {call(it)}") for it in self.sources), 30)
        self.parties[there] = ["172.18.0.2", "fd00:18::2"]
        return there


def mount_firewalls():
    """Adds the files of ufw and firewalld to this mount namespace."""
    run(f"""
        mkdir layers; mount -t tmpfs none layers; cd layers
        for it in etc usr; do
            cp -a {ROOT}/target/test-clients/firewalls/$it .; mkdir $it.work
            mount -t overlay -o lowerdir=/$it,upperdir=$it,workdir=$it.work none /$it
        done
        mount -t tmpfs none /run
    """)


def plain(host):
    settings = network_settings()
    with host.unchanged():
        counter = "table ip seen { chain sources { type filter hook prerouting priority 0; ip saddr 10.213.0.0/16 counter; ip daddr 198.51.100.0/24 counter; }; }"
        run(f"{host.outside} nft '{counter}'; {host.inside} {sys.executable} -c '{STRAY_RESET}'")
        host.check_container()
        expect(run(f"{host.outside} nft list ruleset").count("packets 0 "), 2)
    with host.container():
        host.rung.nodes[0].kill()
        host.rung.nodes[0].start()
        wait_for("the site", lambda: get(host.rung, "box.test"))
        host.rung.ctl("app", "rm", "box")
        wait_for("the original settings", lambda: network_settings() == settings)


def ufw(host):
    mount_firewalls()
    run(f"ufw route deny to {PRIVATE_HOST}; ufw default reject routed; ufw default deny outgoing; ufw --force enable")
    with host.unchanged():
        host.check_container()
        expect(run(f"{host.inside} {call(PRIVATE_HOST)}"), "")


def firewalld(host):
    mount_firewalls()
    write("bus.conf", BUS.format(os.environ["DBUS_SYSTEM_BUS_ADDRESS"]))
    host.enter(background("dbus-daemon", "--config-file", "bus.conf", "--nofork"))
    wait_for("the bus", Path("bus").exists)
    host.enter(background("firewalld", "--nofork", "--nopid", "--log-target", "console"))
    wait_for("firewalld", lambda: run("firewall-cmd --state || true") == "running")
    # firewalld creates the chains of a zone on first use, and never removes them.
    run("for it in add remove; do firewall-cmd --zone=trusted --$it-interface=unused; done")
    with host.unchanged():
        host.check_container()
        expect(run("grep -r vrung /etc/firewalld || true"), "")


def nftables(host):
    write("rules.nft", STATEFUL)
    run("nft -f rules.nft")
    with host.unchanged():
        for blocked in ("outbound connections", "requests to containers"):
            [finding] = doctor(host.rung, "containers")
            assert blocked in finding["message"], finding
            run(finding["next"].split("`")[1])
            host.check_container()
            run("nft 'table inet filter { chain output { type filter hook output priority 0; policy drop; oifname != \"vrung*\" accept; }; }'")
        run("nft delete table inet filter; nft -f rules.nft")


def ipv6_off(host):
    run("sysctl net.ipv6.conf.all.disable_ipv6=1")
    del host.sources[OUTSIDE_6]
    with host.unchanged():
        host.check_container()
        run(f"sysctl net.ipv6.conf.eth0.disable_ipv6=0; ip address add {NODE_6}/64 dev eth0; ip route add ::/0 via {OUTSIDE_6}")
        wait_for("IPv6 on the uplink alone", lambda: host.rung.ctl("run", "box", "--", "sh", "-c", call(OUTSIDE_6)) == NODE_6, 30)
        run("sysctl net.ipv6.conf.all.disable_ipv6=1")
        expect(host.rung.ctl("run", "box", "--", "sh", "-c", call(OUTSIDE)), NODE)


def vpn(host):
    tunnel = host.enter(neighbor("vpn0", "10.66.0.2", "10.66.0.1"))
    run(f"{tunnel} ip address add 198.51.100.7/32 dev eth0; ip route add default via 10.66.0.1 table 51820")
    host.parties[tunnel] = ["198.51.100.7"]
    host.sources["198.51.100.7"] = "10.66.0.2"
    # Like wg-quick's, these rules have no priority, and so precede all existing ones.
    rules = "ip rule {0} not fwmark 51820 table 51820; ip rule {0} to 192.0.0.0/4 table main suppress_prefixlength 0"
    run(rules.format("add"))
    traffic = host.traffic()
    run(rules.format("del"))
    with host.unchanged():
        run(rules.format("add"))
        expect(host.traffic(), traffic)
        host.check_container()
        run("nft flush ruleset")
        expect(host.traffic(), traffic)
        run(rules.format("del"))


def podman_before(host):
    host.start_podman()
    with host.unchanged():
        host.check_container()


def podman_after(host):
    with host.container():
        pod = host.start_podman()
        host.check_container()
        during = host.traffic()
    after = host.traffic()
    # Podman alone would have left these settings.
    run("sysctl net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")
    assert "rung" not in run("nft list ruleset") and "blackhole" not in run("ip rule; ip -6 rule")
    expect(after, host.traffic())
    # Beside a container, IPv6 is forwarded only from and to Podman's bridge.
    assert all("to 2001:" in it and f"[{pod}]" not in it for it in set(after) - set(during)), (during, after)


def isolated(case, binaries):
    expect(ctypes.CDLL(None).unshare(NEW_NETWORK_AND_MOUNTS), 0)
    os.mkdir(case.__name__)
    os.chdir(case.__name__)
    # D-Bus crosses network namespaces.
    os.environ["DBUS_SYSTEM_BUS_ADDRESS"] = f"unix:path={Path.cwd()}/bus"
    with contextlib.ExitStack() as stack:
        case(Host(binaries, stack))
    print(f"passed: {case.__name__}", flush=True)


def test(binaries):
    root("box")
    build("box", 'EXPOSE 80\nCMD ["httpd", "-f", "-h", "/www"]')
    cases = {it.__name__: it for it in (plain, ufw, firewalld, nftables, ipv6_off, vpn, podman_before, podman_after)}
    default = list(cases) if os.environ.get("RUNG_TEST_LONG") == "1" else ["plain", "ufw"]
    failed = []
    for name in os.environ.get("RUNG_TEST_HOSTS", "").split() or default:
        process = multiprocessing.get_context("fork").Process(target=isolated, args=(cases[name], binaries), name=name)
        process.start()
        process.join()
        if process.exitcode:
            failed.append(name)
    expect(failed, [])
