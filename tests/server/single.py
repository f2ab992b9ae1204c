"""Faults on a single server. The parts share one boot and two apps, and each also runs alone."""

import contextlib
import functools
import re
from urllib.parse import urlsplit

import container
import package
from machines import DATA, Failure, check, wait_for
from workload import ALL_STORES, POSTGRES, App, load, verify, wait_for_writes

NEIGHBORS = {80: "nginx", 5432: "postgres", 6379: "redis"}
# Stands for a long fsck, or a cloud volume that is attached after the network is up.
LATE_DISK_UNIT = b"""\
[Unit]
After=network-online.target
[Service]
Type=oneshot
ExecStart=sleep 5
"""


class Site:
    """A server and its apps, which are deployed on first use."""

    def __init__(self, server, sandbox):
        self.server, self.sandbox = server, sandbox
        self.stores = []

    @functools.cached_property
    def shop(self):
        """Uses every built-in store, from a sandbox."""
        app = App(self.server, "shop")
        app.deploy(ALL_STORES, sandbox=self.sandbox)
        self.stores += app.stores("sql", "queue", "redis", "file")
        return app

    @functools.cached_property
    def blog(self):
        """Uses PostgreSQL, and has neither limits nor a sandbox."""
        app = App(self.server, "blog")
        app.deploy(POSTGRES)
        self.stores += app.stores("sql")
        return app

    def stores_of(self, *apps):
        return [store for store in self.stores if store.app in apps]


def set_up(server, deb):
    server.install(deb)
    check("the installation starts no node", server.node_pid() == 0)
    server.write("/etc/systemd/system/late-disk.service", LATE_DISK_UNIT)
    server.run(f"""
        mke2fs -q -t ext4 -E assume_storage_prezeroed=1 /dev/vdb
        echo '/dev/vdb {DATA} ext4 nofail,x-systemd.requires=late-disk.service 0 0' >>/etc/fstab
        mkdir {DATA}
        mount {DATA}
        systemctl daemon-reload
        rung-setup --public {server.public}
        systemctl is-enabled rungd
    """)
    return Site(server, sandbox=True)


@contextlib.contextmanager
def undisturbed(site, app):
    """Checks that the node and `app` keep their processes, and that no write of `app` fails."""
    database = site.stores_of(app)[0]
    wait_for(f"{database.name} accepts writes", database.write)
    before = site.server.node_pid(), app.call("instance")
    with load([database], interval=1):
        yield
        wait_for_writes([database], 3)
    check(f"no request to {app.name} fails", not database.failures, database.failures)
    after = site.server.node_pid(), app.call("instance")
    check(f"the node and {app.name} keep their processes", before == after, (before, after))


def taken_ports(site):
    server = site.server
    server.run("systemctl stop rungd; systemctl start nginx postgresql redis-server")
    app = App(server, "ports")
    outputs = {
        "rung-setup": server.run("rung-setup"),
        "ctl deploy": app.deploy("[db]\n[cache]\n"),
        "ctl doctor": server.run("ctl doctor", succeeds=False),
    }
    for command, output in outputs.items():
        named = all(re.search(rf":{port}\b.*{owner}", output) for port, owner in NEIGHBORS.items())
        check(f"{command} names each port and its owner", named, output)
    for url in app.call("shell", "printenv DATABASE_URL CACHE_URL", port=8080).split():
        scheme, port = urlsplit(url).scheme, urlsplit(url).port
        listener = server.run(f"ss -Hltnp sport = {port}")
        check(f"the app's {scheme} URL leads to the node", "rungd" in listener, listener)
    refusal = server.run("ctl db url ports", succeeds=False)
    check("ctl db url refuses the taken port", "5432" in refusal, refusal)

    server.run("systemctl stop nginx 'postgresql*' redis-server")
    wait_for("the node takes over port 80", lambda: app.call("instance"))
    wait_for("the app reaches its database", lambda: app.call("sql", "SELECT 1"))
    wait_for("the app reaches its cache", lambda: app.call("put_cache", 1))
    server.run("ctl app rm ports --with-data")


def sandbox(site):
    shop, blog = site.shop, site.blog
    for app in shop, blog:
        app.call("shell", f"touch /tmp/{app.name}-tmp /dev/shm/{app.name}-shm")
    for app, other in (shop, blog), (blog, shop):
        view = app.call("shell", "ls /tmp /dev/shm; ps -eww -o args; systemctl status -l rungd")
        for kind in "tmp", "shm", "process":
            private = f"{app.name}-{kind}" in view and f"{other.name}-{kind}" not in view
            check(f"{app.name} sees its own {kind}, but not {other.name}'s", private, view)
        own, foreign = (each.call("instance")["address"] for each in (app, other))
        check(f"{app.name} reaches its own port", app.call("can_connect", *own))
        check(f"{app.name} cannot reach {other.name}'s", not app.call("can_connect", *foreign))

    site.server.run("install -d -m 777 /srv/public")
    write = "touch /srv/public/$RUNG_APP && echo written"
    check("blog keeps its view of the system", blog.call("shell", write) == "written")
    refusal = shop.call("shell", write)
    check("the sandbox has a read-only system", "Read-only file system" in refusal, refusal)
    flags = shop.call("shell", "cat /proc/self/status")
    check("the sandbox grants no new privileges", "NoNewPrivs:\t1" in flags, flags)
    check("the sandbox reaches the system's resolver", shop.call("resolve_localhost") == "127.0.0.1")


def wait_for_finding(server, pattern):
    def reported():
        findings = server.run("ctl doctor", succeeds=None)
        if not re.search(pattern, findings):
            raise Failure(findings)

    wait_for(f"ctl doctor reports '{pattern}'", reported)


def thread_leak(site):
    shop, server = site.shop, site.server
    with undisturbed(site, site.blog):
        leaked = shop.call("leak_threads", 4000, timeout=600)
        check(f"the leak stops at the app's share, after {leaked} threads", 1500 < leaked < 4000)
        server.run("ctl run blog -- true")
        wait_for_finding(server, "shop uses .* processes and threads")
    shop.call("end_leak", timeout=600)


def allocate_in_query(server, megabytes, succeeds):
    rows = f"generate_series(1, {megabytes * 10}) n"
    query = f"SELECT cardinality(array_agg(repeat(repeat('x', 1000), 100) || n)) FROM {rows}"
    return server.run(f'ctl db shell blog -- -c "{query}"', succeeds=succeeds, timeout=300)


def greedy_neighbors(site):
    server, blog = site.server, site.blog
    score = server.run("cat /proc/$(pgrep -ox postgres)/oom_score_adj")
    check("PostgreSQL has no protection from the OOM killer", int(score) >= 0, score)
    hog = "python3 -c 'held = [bytes([1]) * 2**20 for _ in range(1500)]'"
    with undisturbed(site, site.shop):
        output = App(server, "hog").deploy(f'[build]\ncommand = "{hog}"\n', succeeds=False)
        check("a greedy build fails for lack of memory", "memory" in output, output)
        allocate_in_query(server, 1500, succeeds=False)
        wait_for_finding(server, "blog.* ran out of memory.*all apps and databases")
        verify(site.stores_of(blog))

        allocate_in_query(server, 100, succeeds=True)
        show_buffers = "ctl db shell blog -- -Atc 'SHOW shared_buffers'"
        buffers = server.run(show_buffers)
        blog.deploy(f'{POSTGRES}memory = "128MB"\ncpu = 0.5\n')
        read = "cat /sys/fs/cgroup$(cut -d: -f3 /proc/$(pgrep -ox postgres)/cgroup)"
        wait_for("[db] memory applies", lambda: server.run(f"{read}/memory.max") == str(128 << 20))
        wait_for("[db] cpu applies", lambda: server.run(f"{read}/cpu.max") == "5000 10000")
        # Otherwise the restart could end the next query before the limit does.
        wait_for("PostgreSQL restarts with fewer buffers", lambda: server.run(show_buffers) != buffers)
        allocate_in_query(server, 100, succeeds=False)
        wait_for_finding(server, "blog.* ran out of memory.*limit: .*128")
        verify(site.stores_of(blog))
    kernel = server.run("dmesg")
    check("the machine itself never runs out of memory", "global_oom" not in kernel, kernel)


def hangup(site):
    with undisturbed(site, site.shop):
        site.server.run(f"kill -HUP {site.server.node_pid()}")


def power_cut(site):
    server, stores = site.server, site.stores_of(site.shop, site.blog)
    with load(stores, interval=0.1):
        wait_for_writes(stores, 20)
        server.power_off()
    server.power_on()
    server.wait_for_boot()
    wait_for("the node starts with a late data disk", lambda: server.run("ctl status"))
    delay = server.run("journalctl --boot --unit late-disk")
    check("the disk was late", "Finished" in delay, delay)
    verify(stores)


def upgrade(server, old_deb, new_deb):
    server.install(old_deb)
    server.run(f"rung-setup --public {server.public}")
    site = Site(server, sandbox=False)
    stores = site.stores_of(site.shop, site.blog)
    before = server.node_pid()
    with load(stores, interval=3):
        server.install(new_deb)
        check("the upgrade restarts the node", server.node_pid() not in (0, before))
        wait_for_writes(stores, 3)
    groups = server.run(f"cat /proc/{{{server.node_pid()},$(pgrep -ox postgres)}}/cgroup").split()
    check("PostgreSQL has left the node's cgroup", groups[0] != groups[1], groups)
    site.shop.deploy(ALL_STORES, sandbox=True)
    verify(stores)


# The parts that restart the node come first, while it has few apps to restart.
PARTS = {
    "package": package.test,
    "ports": taken_ports,
    "container": container.test,
    "sandbox": sandbox,
    "threads": thread_leak,
    "memory": greedy_neighbors,
    "sighup": hangup,
    "power": power_cut,
}
