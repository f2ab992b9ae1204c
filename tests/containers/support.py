"""Images from this machine's files, and a host outside the node."""

import contextlib
import hashlib
import http.client
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from harness import wait_for

NODE, OUTSIDE = "203.0.113.5", "203.0.113.1"
# Port 9000 returns the client's address, and port 9002 resets each connection.
SERVER = """
import select, socket, struct
peer, reset = (socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in (9000, 9002))
while True:
    for listener in select.select([peer, reset], [], [])[0]:
        client, address = listener.accept()
        if listener is peer:
            client.sendall(address[0].removeprefix("::ffff:").encode())
        else:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.close()
"""


def run(script):
    result = subprocess.run(["bash", "-ec", script], capture_output=True, text=True, timeout=600, check=False)
    assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
    return result.stdout.strip()


def expect(found, expected):
    assert found == expected, f"expected {expected!r}, found {found!r}"


def write(path, text):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def root(folder, *programs):
    """Creates `folder/root` with BusyBox, and these programs with their libraries."""
    top = Path(folder, "root")
    write(top / "etc/passwd", "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n")
    write(top / "etc/group", "root:x:0:\napp:x:1000:\nstaff:x:50:app\n")
    write(top / "www/index.html", "hello")
    run(f"mkdir {top}/bin; mkdir -m 1777 {top}/tmp; cp /bin/busybox {' '.join(programs)} {top}/bin")
    for name in set(run("busybox --list").split()) - {"busybox"}:
        (top / "bin" / name).symlink_to("busybox")
    if "/usr/bin/python3" in programs:
        library = Path(run("/usr/bin/python3 -c 'import os; print(os.__file__)'")).parent
        unused = shutil.ignore_patterns("config-*", "test", "__pycache__", "lib2to3", "pydoc_data", "distutils")
        shutil.copytree(library, top / library.relative_to("/"), ignore=unused)
        programs += (f"{library}/lib-dynload/_{{ctypes,ssl}}.*",)
    for library in set(re.findall(r"(/\S+) \(", run(f"ldd {' '.join(programs)}") if programs else "")):
        run(f"cp -L --parents {library} {top}")
    return top


def build(name, instructions=""):
    write(f"{name}/Dockerfile", f"FROM scratch\nCOPY root /\nENV PATH=/bin\n{instructions}\n")
    run(f"buildah bud --isolation chroot --format docker --pull-never -t {name} {name}")


def deploy(rung, name, keys):
    write(f"apps/{name}/rung.toml", f'name = "{name}"\ndomain = "{name}.test"\n{keys}\n')
    rung.ctl("deploy", f"apps/{name}")


def get(rung, host, path="/"):
    """The body of a successful response from any load balancer, or else `None`."""
    for node in rung.nodes:
        connection = http.client.HTTPConnection(node.address, 8080, timeout=60)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", path, headers={"Host": host})
            response = connection.getresponse()
            return response.read().decode().strip() if response.status == 200 else None
    return None


def doctor(rung, check):
    findings = json.loads(run(f"{rung.folder}/ctl --data {rung.nodes[0].data} doctor -o json || true"))
    return [it for it in findings if it["check"] == check]


def released(commit):
    return Path(os.environ.get("RUNG_RELEASED", "/nonexistent"), commit)


def unpack(commit):
    run(f"mkdir {commit}; cd {commit}; for it in rungd ctl; do xz -dc {released(commit)}/$it.xz >$it; chmod +x $it; done")
    return Path(commit)


def upgrade_command(binaries):
    run(f"strip -o new {binaries}/rungd")
    return ["upgrade", "--allow-downtime", "--to", "new", "--sha256", hashlib.sha256(Path("new").read_bytes()).hexdigest()]


def network_settings():
    """Everything that a node with containers may change on its machine."""
    return run("""
        ip rule; ip -6 rule; ip -4 route show table all; nft --stateless list ruleset
        grep -H . /proc/sys/net/ipv?/conf/*/*forwarding
    """).splitlines()


@contextlib.contextmanager
def background(*command):
    with subprocess.Popen(command) as process:
        try:
            yield process.pid
        finally:
            process.kill()


@contextlib.contextmanager
def server():
    """Runs `SERVER` in a new network namespace, and yields its process ID."""
    with background("unshare", "--net", sys.executable, "-c", SERVER) as pid:
        wait_for("the server", lambda: f":{9002:X} " in Path(f"/proc/{pid}/net/tcp6").read_text())
        yield pid


@contextlib.contextmanager
def neighbor(interface, own, address):
    """Connects a host that runs `SERVER`, and yields the prefix of commands for it."""
    with server() as pid:
        there = f"nsenter -n -t {pid}"
        run(f"""
            ip link add {interface} up type veth peer name eth0 netns {pid}
            ip address add {own}/24 dev {interface}
            {there} ip link set eth0 up
            {there} ip address add {address}/24 dev eth0
            {there} ip route add default via {own}
        """)
        yield there
