"""Runs the commands of "Move a live site to Rung", in and out, while a customer places orders.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/live_site/main.py
"""

# test: long, slow; postgres::live_site

import contextlib
import http.client
import itertools
import os
import re
import shutil
import signal
import subprocess
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import psycopg
import redis
from harness import BIN, ROOT, cluster, wait_for

GUIDE = ROOT / "docs/how-to/move-a-live-site.md"
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent
DOMAIN, PASSWORD = "shop.example.org", "choose-one"
SHOP = "exec /usr/bin/python3 shop.py"
WEB = f"name = 'shop'\ndomain = '{DOMAIN}'\n[web]\ncommand = '{SHOP} web'\ninstances = 2\n"
JOBS = f"[worker.mail]\ncommand = '{SHOP} worker'\n[cron.invoice]\nschedule = '* * * * *'\ncommand = '{SHOP} cron'\n"
SCHEMA = """CREATE TABLE orders (id serial PRIMARY KEY, name text UNIQUE);
    CREATE TABLE invoices (last int PRIMARY KEY); INSERT INTO invoices VALUES (0)"""
MANIFEST_LINE = r"\[\w+]$|\w+ = "
LOGO_TIME = 1_590_969_600


class Customer(threading.Thread):
    """Places orders at the domain's current address, and records the acknowledged ones."""

    def __init__(self):
        super().__init__(daemon=True)
        self.address, self.orders, self.failures, self.finished = None, {}, 0, threading.Event()

    def run(self):
        for name in (f"order-{number}" for number in itertools.count()):
            if self.finished.wait(0.2):
                return
            try:
                with contextlib.closing(http.client.HTTPConnection(self.address, timeout=60)) as connection:
                    connection.request("POST", f"/{name}", headers={"Host": DOMAIN})
                    self.orders[name] = int(connection.getresponse().read())
            except (OSError, ValueError, http.client.HTTPException):
                self.failures += 1

    def await_orders(self, count):
        target = len(self.orders) + count
        wait_for("orders", lambda: len(self.orders) >= target)


class Reports(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.jobs.append(tuple(self.path.split("/")[1:]))
        self.send_response_only(204)
        self.end_headers()


class Move(unittest.TestCase):
    def setUp(self):
        self.rung = self.enterContext(cluster(BIN, nodes=0))
        self.home, self.host = self.rung.folder, f"{self.rung.network}.2"
        self.node = self.rung.add_node("--admin", f"{self.rung.network}.11:7443").address
        self.variables = {
            "PATH": f"{self.home}:{POSTGRES}:/usr/bin:/bin",
            "HOME": str(self.home),
            "RUNG_URL": f"https://{self.node}:7443",
            "RUNG_TOKEN": self.rung.ctl("operator", "create", "ada", "--role", "admin").strip(),
        }
        reports = self.enterContext(HTTPServer((self.host, 8001), Reports))
        self.jobs = reports.jobs = []
        threading.Thread(target=reports.serve_forever, daemon=True).start()
        self.addCleanup(reports.shutdown)
        self.customer = Customer()
        self.addCleanup(self.customer.finished.set)
        self.create_stores()

    def spawn(self, command, stop=signal.SIGTERM, **options):
        process = self.enterContext(subprocess.Popen(command, stdout=subprocess.DEVNULL, **options))
        self.addCleanup(process.send_signal, stop)
        return process

    def database_url(self, name, user="shop"):
        return f"postgres://{user}:{PASSWORD}@{self.host}:5544/{name}"

    def sql(self, statement, name="postgres", user="postgres"):
        with psycopg.connect(self.database_url(name, user), autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.description and cursor.fetchall()

    def create_stores(self):
        (self.home / ".pgpass").touch(0o600)
        for name, prefix in (("db.password", ""), ("redis.password", ""), (".pgpass", "*:*:shop2:shop:")):
            (self.home / name).write_text(f"{prefix}{PASSWORD}\n")
        data = self.home / "postgres"
        data.mkdir()
        self.as_postgres = {"cwd": data, "user": "postgres" if os.geteuid() == 0 else None}
        shutil.chown(data, self.as_postgres["user"] or os.geteuid())
        options = "-D . -U postgres -A scram-sha-256 --pwfile ../db.password --no-sync --locale C.UTF-8"
        subprocess.check_output([POSTGRES / "initdb", *options.split()], **self.as_postgres)
        (data / "pg_hba.conf").write_text("host all all 127.0.0.0/8 scram-sha-256\n")
        self.start_postgres()
        self.sql(f"CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}'")
        for name, port in (("shop", "6479"), ("shop2", "6480")):
            self.sql(f"CREATE DATABASE {name} OWNER shop")
            self.spawn(["redis-server", "--bind", self.host, "--port", port, "--requirepass", PASSWORD, "--save", ""], cwd=self.home)
        self.sql(SCHEMA, "shop", "shop")

    def start_postgres(self):
        address = ["-h", self.host, "-p", "5544"]
        self.postgres = self.spawn([POSTGRES / "postgres", "-D", ".", "-k", "", *address], signal.SIGINT, **self.as_postgres)
        wait_for("PostgreSQL", lambda: subprocess.call([POSTGRES / "pg_isready", "-q", "-U", "postgres", *address]) == 0)

    def create_app(self, stores):
        self.app = self.home / "shop"
        (self.app / "media").mkdir(parents=True)
        shutil.copy(Path(__file__).with_name("shop.py"), self.app)
        files = {"rung.web.toml": WEB + stores, "rung.toml": WEB + stores + JOBS, ".rungignore": "media\n.env\n", "media/logo": ""}
        # The old server's file, whose URLs Rung must override.
        files[".env"] = "".join(f"{name}={value}\n" for name, value in self.settings("rung", "shop", 6479).items())
        for name, content in files.items():
            (self.app / name).write_text(content)
        os.utime(self.app / "media/logo", (LOGO_TIME, LOGO_TIME))

    def settings(self, side, database, port):
        stores = {"DATABASE_URL": self.database_url(database), "REDIS_URL": f"redis://default:{PASSWORD}@{self.host}:{port}/0"}
        return stores | {"SIDE": side, "REPORT_URL": f"http://{self.host}:8001"}

    def start_site(self, side, database, port):
        variables = self.settings(side, database, port) | {"HOST": self.host, "PORT": "8000"}
        commands = (["/usr/bin/python3", "shop.py", role] for role in ("timer", "web", "worker"))
        self.site = [self.spawn(command, cwd=self.app, env=os.environ | variables) for command in commands]
        self.customer.address = f"{self.host}:8000"

    def stop_site(self, processes=None):
        for process in processes or self.site:
            process.terminate()
            self.assertEqual(process.wait(60), 0)

    def await_jobs(self, side):
        self.customer.await_orders(5)
        wait_for(f"jobs on {side}", lambda: len({job.split("-")[0] for it, job in self.jobs if it == side}) == 2)

    def systemctl(self, verb, *units):
        if verb == "restart":
            self.postgres.send_signal(signal.SIGINT)
            self.postgres.wait(60)
            self.start_postgres()
            self.start_site("old", "shop", 6479)
            self.customer.start()
            self.await_jobs("old")
            self.customer.failures = 0
        elif "shop-web" not in units:
            timer, _, worker = self.site
            self.stop_site([timer, worker])
            self.customer.await_orders(3)
            self.assertEqual(self.customer.failures, 0, "the old site must serve until the finish")
            self.paused_at = time.monotonic()
        elif verb == "disable":
            self.stop_site()
        else:
            self.start_site("new", "shop2", 6480)
            self.await_jobs("new")

    def run_line(self, line):
        line = line.replace("old.example.org:5432", f"{self.host}:5544").replace("localhost:63", f"{self.host}:64")
        line = line.replace("n1.example.org", f"{self.node}:8080")
        print(f"$ {line}", flush=True)
        if line.startswith("sudo systemctl "):
            self.systemctl(*line.split()[2:])
        elif line.endswith(";"):
            self.sql(line)
        elif assignment := re.fullmatch(r"(\w+)=(\S+)", line):
            self.variables[assignment[1]] = assignment[2]
        else:
            status = subprocess.call(["bash", "-uc", line], cwd=self.app, env=self.variables, stdin=subprocess.DEVNULL, timeout=300)
            self.assertEqual(status, 3 if "--dry-run" in line else 0, line)

    def test_the_guide(self):
        lines = re.findall(r"(?m)^    (.+)", GUIDE.read_text())
        self.create_app("".join(f"{line}\n" for line in lines if re.match(MANIFEST_LINE, line)))
        for line in (line for line in lines if not re.match(MANIFEST_LINE, line)):
            self.run_line(line)
            if line.endswith("maintenance shop off"):
                self.customer.address = f"{self.node}:8080"
                self.customer.await_orders(1)
                print(f"the site paused for at most {time.monotonic() - self.paused_at:.1f} s", flush=True)
                self.assertRaises(psycopg.OperationalError, self.sql, "DELETE FROM orders", "shop", "shop")
                wait_for("the slot's removal", lambda: not self.sql("SELECT slot_name FROM pg_replication_slots"))
                self.assertEqual(int(self.rung.ctl("run", "shop", "--", "stat", "-c%Y", "media/logo")), LOGO_TIME)
                # Only the move out can bring these back.
                shutil.rmtree(self.app / "media")
            elif line == "ctl deploy":
                self.await_jobs("rung")
        self.customer.finished.set()
        self.customer.join()
        self.stop_site()
        self.check_data()

    def check_data(self):
        sessions, queue = (self.enterContext(redis.Redis(self.host, 6480, db, PASSWORD, decode_responses=True)) for db in (0, 1))
        rows = dict(self.sql("SELECT name, id FROM orders", "shop2"))
        jobs = [job for _, job in self.jobs] + queue.lrange("jobs", 0, -1)
        for name, number in self.customer.orders.items():
            self.assertEqual((rows.get(name), sessions.get(name)), (number, str(number)))
            self.assertGreater(sessions.ttl(name), 0)
            self.assertEqual((self.app / "media" / name).read_text(), name)
            self.assertIn(name, jobs)
        self.assertEqual((self.app / "media/logo").stat().st_mtime, LOGO_TIME)
        self.assertCountEqual(jobs, set(jobs), "a job ran twice")
        self.assertEqual([side for side, _ in itertools.groupby(side for side, _ in self.jobs)], ["old", "rung", "new"])
        print(f"checked {len(self.customer.orders)} orders and {len(jobs)} jobs")


if __name__ == "__main__":
    unittest.main()
