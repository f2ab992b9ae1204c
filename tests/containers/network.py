"""Containers and apps from source stay apart, and the node is no router, whatever the firewall has."""

import re
import subprocess

from harness import cluster, wait_for
from support import (
    NODE,
    OUTSIDE,
    build,
    deploy,
    expect,
    get,
    neighbor,
    root,
    run,
)

PRIVATE_HOST = "192.0.2.9"
CONTAINER = 'image.reference = "box"\nweb.instances = 1\nweb.port = 80\nweb.command = "httpd -f -h /www -p {}80"'
SOURCE = 'web = { instances = 1, allow_public_listen = true, command = "exec busybox httpd -f -p $PORT" }'


def connects(addresses):
    """A script that prints the addresses that accept a connection."""
    return "".join(f"(busybox nc -w 3 {it.replace(':', ' ')} </dev/null >/dev/null 2>&1 && echo {it}) & " for it in addresses) + "wait"


def check(rung, addresses, outside):
    targets = [*addresses.values(), f"{OUTSIDE}:9000"]
    expect(sorted(run(connects(targets)).split()), sorted(targets))
    # A sandbox on either side separates a container from an app. Containers are always apart.
    for app, others in {"box": [], "open-box": ["open-app"], "app": ["app"], "open-app": ["open-app", "open-box"]}.items():
        reached = rung.ctl("run", app, "--", "sh", "-c", connects(targets)).split()
        expect((app, sorted(reached)), (app, sorted([f"{OUTSIDE}:9000", *(addresses[it] for it in others)])))
    behind = connects([addresses["box"], addresses["open-box"], f"{PRIVATE_HOST}:9000"])
    expect(run(f"{outside} sh -c '{behind}'"), "")


def deploy_all(rung):
    addresses = {}
    for name, keys in [("box", CONTAINER.format("")), ("app", SOURCE)]:
        deploy(rung, name, f"sandbox = true\n{keys}")
        deploy(rung, f"open-{name}", keys)
    for app in rung.status()["apps"]:
        [instance] = app["web"]["instances"]
        own = run(f"nsenter -n -t {instance['pid']} ip -4 address show eth0")
        addresses[app["name"]] = f"{re.findall(r'inet ([0-9.]+)', own)[0]}:{instance['port']}"
    return addresses


def test(binaries):
    root("box")
    build("box")
    run("echo 0 >/proc/sys/net/ipv4/ip_forward")
    with neighbor("eth0", NODE, OUTSIDE) as outside, neighbor("eth1", "192.0.2.1", PRIVATE_HOST), cluster(binaries) as rung:
        expect(run("nft list ruleset"), "")
        addresses = deploy_all(rung)
        check(rung, addresses, outside)

        # A firewall without any rule. The node cannot replace a table that another process owns.
        with subprocess.Popen(["nft", "--interactive"], stdin=subprocess.PIPE, text=True) as owner:
            print("flush ruleset; add table inet rung { flags owner; }", file=owner.stdin, flush=True)
            wait_for("the empty table", lambda: "flags owner" in run("nft list ruleset"))
            check(rung, addresses, outside)

        run("nft flush ruleset; iptables -P FORWARD DROP")
        source = ["run", "box", "--", "sh", "-c", f"sleep 1 | nc -w 2 {OUTSIDE} 9000"]
        wait_for("the NAT to return", lambda: rung.ctl(*source) == NODE)

        deploy(rung, "local", CONTAINER.format("127.0.0.1:"))
        expect(get(rung, "local.test"), "hello")
        assert "listens only on loopback" in rung.ctl("logs", "local")

        rung.nodes[0].kill()
        wait_for("the veths of a killed node to disappear", lambda: "vrung" not in run("ip link"))
