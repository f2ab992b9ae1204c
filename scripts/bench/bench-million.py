#!/usr/bin/python3
"""Runs the photo site with a million users, beside the same site with ten thousand.

    scripts/bench.sh million [--users 10000 1000000] [--rate 20] [--seconds 60]

Each user has a session and five photo rows. Random users load their page, and one request in five
uploads a photo. That traffic continues through a migration, a failover, a backup, its restore
into another database, and the move to PostgreSQL. Needs root, python3-psycopg and postgresql, and
30 GB in TMPDIR.
"""

import argparse
import base64
import contextlib
import hashlib
import http.client
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial

import psycopg
from harness import BIN, ROOT, Cluster, cluster, record, wait_for
from one_site import Load, balancers
from switches import cpu_ms, servers

PHOTOS_PER_USER, BATCH, UPLOAD_EVERY = 5, 10_000, 5
ENGINES = ("Embedded engine", "PostgreSQL engine")
OPERATIONS = ("Migration", "Backup", "Restore", "Move to PostgreSQL")
PIXEL = base64.b64decode("R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7")
FORM = (
    b'--x\r\nContent-Disposition: form-data; name="caption"\r\n\r\nupload %d\r\n'
    b'--x\r\nContent-Disposition: form-data; name="photo"; filename="a.gif"\r\n\r\n%b\r\n--x--\r\n'
)
MIGRATION = """ALTER TABLE photos ADD likes int NOT NULL DEFAULT 0; ALTER TABLE photos ADD album text;
    ALTER TABLE photos DROP album"""


class Visitors(Load):
    def __init__(self, rate: float, users: int) -> None:
        super().__init__(rate)
        self.users = users
        self.times: dict[str, list[float]] = {"page": [], "upload": []}
        self.uploaded: set[str] = set()

    def request(self, number: int, due: float) -> None:
        user, kind = random.randrange(self.users), "page" if number % UPLOAD_EVERY else "upload"
        times, headers = self.times[kind], {"Host": "photos.test", "Cookie": f"session={user:064x}"}
        server = http.client.HTTPConnection(random.choice(self.balancers), 8080, timeout=60)
        try:
            if kind == "page":
                server.request("GET", "/", headers=headers)
            else:
                headers["Content-Type"] = "multipart/form-data; boundary=x"
                server.request("POST", "/photos", FORM % (number, PIXEL), headers)
            response = server.getresponse()
            body = response.read()
            if kind == "upload" and response.status == 303:
                self.uploaded.add(f"upload {number}")
            elif response.status != 200 or b"of user %d" % user not in body:
                raise http.client.HTTPException(response.status, body[-200:])
        except (OSError, http.client.HTTPException) as error:
            self.failures.append(f"{time.strftime('%T')} {kind}: {error!r}")
            print(self.failures[-1], file=sys.stderr)
        server.close()
        times.append(1000 * (time.monotonic() - due))


def spread_id(number: str, count: int) -> str:
    """An expression for IDs that ascend, which loads fast, and cover the range of random ones."""
    return f"(lpad(to_hex(({number})::bigint * {2**32 // count}), 8, '0') || '{0:024}')::uuid"


def fill(url: str, users: int) -> None:
    photos, owner = users * PHOTOS_PER_USER, f"n % {users}"
    accounts = f"accounts SELECT {spread_id('n', users)}, 'user' || n, '\\x{0:032}', '\\x{0:064}'"
    # A user's photos are far apart in the table, as if they were uploaded over years.
    pictures = f"""photos SELECT {spread_id("n", photos)}, {spread_id(owner, users)}, 'A photo of user ' || {owner},
        'image/gif', NULL, to_timestamp(1600000000 + n)"""
    with psycopg.connect(url, autocommit=True) as db:
        for insert, count in (accounts, users), (pictures, photos):
            for at in range(0, count, BATCH):
                db.execute(f"INSERT INTO {insert} FROM generate_series({at}, {min(at + BATCH, count) - 1}) n".encode())
        sessions = sorted((hashlib.sha256(b"%064x" % user).hexdigest(), user) for user in range(users))
        for at in range(0, users, BATCH):
            with db.cursor().copy("COPY sessions (token_hash, account) FROM STDIN") as copy:
                lines = (f"\\\\x{it}\t{user * (2**32 // users):08x}{0:024}\n" for it, user in sessions[at : at + BATCH])
                copy.write("".join(lines))


def long_ctl(rung: Cluster, *arguments: str) -> None:
    command = [str(rung.folder / "ctl"), "--data", str(rung.nodes[0].data), *arguments]
    result = subprocess.run(command, check=False, capture_output=True, text=True)
    if result.returncode:
        sys.exit(f"ctl {' '.join(arguments)}: {result.stderr}")


def measure(rung: Cluster, load: Visitors, seconds: int) -> dict[str, float]:
    """Prints a line for each phase, and returns the figures to publish."""
    figures: dict[str, float] = {}
    memory: list[float] = []

    @contextlib.contextmanager
    def phase(name: str) -> Iterator[None]:
        load.times = {kind: [] for kind in load.times}
        began, failures = time.monotonic(), len(load.failures)
        yield
        duration = time.monotonic() - began
        line = f"  {name:20}{duration:6.1f} s"
        # Includes the requests that the end of the phase has delayed.
        time.sleep(3)
        for kind, values in load.times.items():
            p50, p99, longest = (sorted(values)[(len(values) - 1) * it // 100] for it in (50, 99, 100))
            line += f"; {kind} p50 {p50:.1f}, p99 {p99:.0f}, max {longest:.0f} ms"
            if name in ENGINES:
                figures.update({f"{name}, {kind}: median ms": p50, f"{name}, {kind}: p99 ms": p99})
        if name in OPERATIONS:
            figures[f"{name}: s"] = duration
        if name in (*OPERATIONS, "Failover"):
            figures[f"{name}: slowest request, ms"] = max(map(max, load.times.values()))
        memory.append(max(node.memory_mib("RssAnon") for node in rung.nodes if node.process.poll() is None))
        print(f"{line}; {len(load.failures) - failures} failed; rungd {memory[-1]:.0f} MiB", flush=True)

    def steady_phase(name: str) -> None:
        with phase(name):
            before = cpu_ms(servers([node.process.pid for node in rung.nodes]))
            time.sleep(seconds)
            after = cpu_ms(servers([node.process.pid for node in rung.nodes]))
        used = sum(ms - before.get(pid, 0) for pid, ms in after.items())
        figures[f"{name}: CPU ms per request"] = used / seconds / load.rate

    site, backup = rung.folder / "photos", str(rung.folder / "backup.db")
    site.mkdir()
    shutil.copy(ROOT / "examples/photos/rung.toml", site)
    subprocess.check_call(["strip", "-o", site / "photos", BIN / "photos"])
    rung.ctl("deploy", str(site))
    url, victim = rung.ctl("db", "url", "photos").strip(), rung.nodes[2]
    wait_for("the replicas", partial(rung.ctl, "can-lose", "1"))
    began = time.monotonic()
    fill(url, load.users)
    size = max(it.stat().st_size for it in victim.data.rglob("pages-*.db")) >> 20
    print(f"{load.users:,} users: {size} MiB, loaded in {time.monotonic() - began:.0f} s", flush=True)
    wait_for("the promotion", partial(rung.ctl, "promote", victim.name, "--database", "photos"))
    load.balancers = [it for it in balancers(rung) if it != victim.address]
    with load.running():
        with phase("Warm-up"):
            time.sleep(seconds)
        steady_phase("Embedded engine")
        with phase("Migration"), psycopg.connect(url) as db:
            db.execute(MIGRATION)
        before = len(load.failures)
        with phase("Failover"):
            victim.kill()
            time.sleep(5)
        # Uploads that the killed node was serving are not repeated.
        excused = len(load.failures) - before
        with phase("Return of the node"):
            victim.start()
            wait_for("the replicas", partial(rung.ctl, "can-lose", "1"), 1800)
        with phase("Backup"):
            long_ctl(rung, "db", "backup", "photos", "--to", backup)
        with phase("Restore"):
            long_ctl(rung, "db", "restore", "restored", backup, "--replace")
        with psycopg.connect(rung.ctl("db", "url", "restored").strip()) as db:
            [(restored,)] = db.execute("SELECT count(*) FROM accounts")
        rung.ctl("db", "rm", "restored", "--without-backup")
        with phase("Move to PostgreSQL"):
            long_ctl(rung, "db", "move-engine", "photos", "--to", "postgres")
        steady_phase("PostgreSQL engine")
    with psycopg.connect(url) as db:
        stored = {it for (it,) in db.execute("SELECT caption FROM photos WHERE caption LIKE 'upload %'")}
        [(old,)] = db.execute("SELECT count(*) FROM photos WHERE caption LIKE 'A photo %'")
    if load.uploaded - stored or (restored, old) != (load.users, load.users * PHOTOS_PER_USER):
        sys.exit(f"{len(load.uploaded - stored)} uploads are lost; {restored} users and {old} photos remain")
    del load.failures[before : before + excused]
    return {"Database: MiB": size, **figures, "Largest `rungd` after any phase: anonymous MiB": max(memory)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, nargs="+", default=[10_000, 1_000_000])
    parser.add_argument("--rate", type=float, default=20, help="requests per second")
    parser.add_argument("--seconds", type=int, default=60, help="of each steady phase")
    options = parser.parse_args()
    loads, results = [Visitors(options.rate, users) for users in options.users], []
    for load in loads:
        with cluster(BIN, nodes=3) as rung:
            results.append(measure(rung, load, options.seconds))
    for name in results[0]:
        values = {f"Rung, {load.users:,} users": figures[name] for load, figures in zip(loads, results)}
        print(f"{name:50}", *(f"{it:10.1f}" for it in values.values()))
        record(name, values, is_cost=True)
    if failures := sum(len(load.failures) for load in loads):
        sys.exit(f"{failures} requests failed outside the failover")


if __name__ == "__main__":
    main()
