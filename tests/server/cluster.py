"""Three servers behind ufw, set up as docs/how-to/set-up-servers.md describes."""

import json
import re

from machines import DATA, ROOT, Failure, check, log, run, wait_for
from workload import App, load, verify, wait_for_writes

MANUAL = ROOT / "docs/how-to/set-up-servers.md"
WRITE_INTERVAL = 2


class AnyServer:
    """Tries the next address when a connection is refused, as browsers do."""

    def __init__(self, servers):
        self.servers = servers

    def get(self, app, path, **options):
        for server in self.servers[:-1]:
            try:
                return server.get(app, path, **options)
            except Failure as failure:
                if not isinstance(failure.__cause__, ConnectionRefusedError):
                    raise
        return self.servers[-1].get(app, path, **options)


def status(server):
    return json.loads(server.run("ctl status -o json 2>/dev/null"))


def set_up(servers, binaries):
    firewall = re.findall(r"^    (ufw .*)", MANUAL.read_text(), re.MULTILINE)
    for server in servers:
        state = server.run("\n".join([*firewall, "ufw status verbose"]))
        check(f"ufw protects {server.name}", "deny (incoming)" in state, state)

    first = servers[0]
    hosts = first.folder / "hosts.txt"
    hosts.write_text(
        "".join(f"{s.name} {s.address} east root@{s.address} {s.public}\n" for s in servers)
    )
    env = {"RUNG_SSH_CONFIG": str(first.ssh_config), "RUNG_BIN": str(binaries)}
    output = run(ROOT / "scripts/launch.sh", "ssh", hosts, env=env)
    check("launch.sh sets up three nodes", "3 nodes are up" in output, output)
    check("launch.sh prints no warning", "warning" not in output, output)
    for server in servers:
        server.run("dpkg --status rung; systemctl is-enabled rungd")


def wait_for_redundancy(servers):
    script = "; ".join(f"ctl can-lose {server.name}" for server in servers)
    wait_for("the cluster can lose any node", lambda: servers[0].run(script), timeout=600)


def power_cut(servers, app, stores):
    wait_for_redundancy(servers)
    shards = status(servers[0])["db"]
    primary = next(shard["primary"] for shard in shards if shard["database"] == app.name)
    victim = next(server for server in servers if server.name == primary)
    app.server = next(server for server in servers if server is not victim)
    with load(stores, WRITE_INTERVAL):
        wait_for_writes(stores, 10)
        log(f"cutting the power of {victim.name}, which has the database's primary")
        victim.power_off()
        wait_for_writes(stores, 10)
    verify(stores)
    victim.power_on()
    victim.wait_for_boot()
    app.server = victim
    verify(stores)


def upgrade(servers, stores):
    wait_for_redundancy(servers)
    # A trailing byte gives the same program another checksum.
    checksum = servers[0].run("cp /usr/bin/rungd new; echo >>new; sha256sum new").split()[0]
    size = servers[0].run("stat --format %s new")
    with load(stores, WRITE_INTERVAL):
        wait_for_writes(stores, 2)
        log(servers[0].run(f"ctl upgrade --to new --sha256 {checksum}", timeout=1800))
        wait_for_writes(stores, 2)
    failures = [failure for store in stores for failure in store.failures]
    check("no request fails during the upgrade", not failures, failures)
    for server in servers:
        running = server.run(
            f"find /proc/[0-9]*/exe -lname '{DATA}/upgrade/*' -exec stat -L --format %s {{}} +",
            succeeds=None,
        )
        check(f"{server.name} runs the new binary", size in running.split(), running)
    verify(stores)
    wait_for_redundancy(servers)


def test(servers, binaries):
    set_up(servers, binaries)
    app = App(servers[0], "shop")
    app.deploy("instances = 2\n[db]\n[redis]\n[queue]\n", sandbox=True)
    stores = app.stores("sql", "redis", "queue")
    power_cut(servers, app, stores)
    app.server = AnyServer(servers)
    upgrade(servers, stores)
