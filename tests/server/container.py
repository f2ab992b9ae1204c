"""A container behind ufw, on a server whose resolver is systemd-resolved."""

import hashlib
import json
import subprocess
import tempfile
from pathlib import Path

from machines import HOST_ADDRESS, check, run, wait_for

MANIFEST = b'name = "box"\ndomain = "box.test"\n[web]\nport = 80\ninstances = 1\nmemory = "64MB"\n'
NAME = "api.example.org"


def image(folder):
    run("install", "-D", "/bin/busybox", folder / "root/busybox")
    (folder / "root/index.html").write_text("hello")
    run("tar", "-C", folder / "root", "-cf", folder / "layer", ".")
    digest = hashlib.sha256((folder / "layer").read_bytes()).hexdigest()
    settings = {"Entrypoint": ["/busybox"], "Cmd": ["httpd", "-f"]}
    config = {"os": "linux", "architecture": "amd64", "config": settings, "rootfs": {"diff_ids": [f"sha256:{digest}"]}}
    (folder / "config").write_text(json.dumps(config))
    (folder / "manifest.json").write_text('[{"Config": "config", "Layers": ["layer"]}]')
    return subprocess.check_output(["tar", "-C", folder, "-c", "manifest.json", "config", "layer"])


def use_network(server):
    def call():
        return server.run(f"ctl run box -- timeout 20 wget -qO- http://{NAME}:9000/").endswith("hello")

    server.run(f"""
        resolvectl dns "$(ip -o route get {HOST_ADDRESS} | cut -d' ' -f3)" {HOST_ADDRESS}
        ufw allow 22/tcp; ufw allow 80/tcp; ufw --force enable
        ctl deploy /srv/box --image /srv/box.tar
    """)
    check("the container serves", server.get("box", "") == "hello")
    check("it resolves a name and calls that server", call())
    limit = server.run("cat /proc/$(pgrep -of '^/busybox httpd')/root/sys/fs/cgroup/memory.max")
    check("it sees its memory limit", limit == str(64 << 20), limit)
    server.run("ufw disable; nft flush ruleset; ufw --force enable")
    wait_for("it calls that server after a reload of the firewall", call)
    server.run("systemctl restart systemd-networkd")
    check("the server is not a router", "blackhole" in server.run("ip rule"))
    server.run("ctl app rm box; ufw disable")
    wait_for("the routing rules are removed", lambda: "blackhole" not in server.run("ip rule"))


def test(site):
    with tempfile.TemporaryDirectory() as folder:
        site.server.write("/srv/box.tar", image(Path(folder)))
        site.server.write("/srv/box/rung.toml", MANIFEST)
        commands = [
            f"busybox httpd -f -p {HOST_ADDRESS}:9000 -h {folder}/root",
            f"dnsmasq -k -C /dev/null --pid-file= -R -h -z -a {HOST_ADDRESS} --local=/example.org/ --host-record={NAME},{HOST_ADDRESS}",
        ]
        servers = [subprocess.Popen(command.split()) for command in commands]
        try:
            use_network(site.server)
        finally:
            for server in servers:
                server.kill()
                server.wait()
