"""Apps that share stores: the product of docs/how-to/run-several-services.md, and who may reach what."""

# test: slice, slow; apps::several_services Product
# test: ci; apps::attachments Access

import contextlib
import http.client
import itertools
import os
import re
import shutil
import subprocess
import textwrap
import threading
import time
import unittest
from pathlib import Path

import boto3
import pika
import psycopg
import redis
from harness import BIN, ROOT, CtlError, Node, cluster, wait_for

IDLE = 'cron.idle = { schedule = "@yearly", command = "true" }'


def blocks(page):
    text = (ROOT / f"docs/how-to/{page}.md").read_text()
    return [textwrap.dedent(it).strip() for it in re.findall(r"(?<=\n\n)(?:    .*\n\n?)+", text)]


def request(node, method, host, path):
    """The words of the response, or `None` after a failure."""
    with contextlib.closing(http.client.HTTPConnection(node.address, 8080, timeout=30)) as connection:
        try:
            connection.request(method, path, headers={"Host": host})
            response = connection.getresponse()
            return set(response.read().decode().split()) if response.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None


class Case(unittest.TestCase):
    def shell(self, script):
        variables = {"RUNG_DATA": str(self.rung.nodes[0].data), "PATH": f"{self.rung.folder}:{os.environ['PATH']}"}
        done = subprocess.run(["bash", "-ec", script], cwd=self.rung.folder, env=os.environ | variables, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, f"{script}\n{done.stdout}{done.stderr}")

    def deploy(self, name, *sections, options=()):
        folder = self.rung.folder / name
        folder.mkdir(exist_ok=True)
        (folder / "rung.toml").write_text("\n".join([f'name = "{name}"', IDLE, *sections]))
        self.rung.ctl("deploy", str(folder), *options)

    def refuses(self, expected):
        return self.assertRaisesRegex(CtlError, expected)


class Product(Case):
    @contextlib.contextmanager
    def checking_client(self, node):
        """Writes through both services, and yields the list of the requests that have failed."""
        failed, is_over = [], threading.Event()

        def write():
            while not is_over.wait(0.1):
                number = next(self.numbers)
                host = ("api.desk.test", "help.customer.test")[number % 2]
                (failed if request(node, "POST", host, f"/{number}") is None else self.acknowledged).append(number)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield failed
            count = len(self.acknowledged)
            wait_for("further writes", lambda: len(self.acknowledged) > count + 3)
        finally:
            is_over.set()
            thread.join()

    def assert_complete(self, node, host="help.customer.test"):
        numbers = {str(it) for it in self.acknowledged}
        for path, expected in ("/db", numbers), ("/redis", numbers), ("/stats", {it for it in numbers if int(it) % 2}):
            self.assertLessEqual(expected, request(node, "GET", host, path), path)

    def balancer(self, other_than=None):
        names = [it["name"] for it in self.rung.status()["nodes"] if "lb" in it["roles"]]
        return next(it for it in self.rung.nodes if it.name in names and it is not other_than)

    def test_the_guide_and_what_follows(self):
        self.rung = rung = self.enterContext(cluster(BIN, nodes=3))
        self.numbers, self.acknowledged = itertools.count(), []
        *manifests, deploy, domain, rotation, previews = blocks("run-several-services")
        for manifest in manifests:
            path = rung.folder / manifest.split()[1]
            path.parent.mkdir()
            path.write_text(manifest)
            shutil.copy(Path(__file__).with_name("app.py"), path.parent)
        self.shell(f"{deploy}\n{domain}")
        node = self.balancer()
        self.assertEqual(request(node, "GET", "api.desk.test", "/user"), {"desk-api"})

        urls = [rung.ctl("db", "url", *it) for it in (["desk"], ["desk_stats"], ["desk", "--login", "desk-api"])]
        with self.checking_client(node) as failed:
            self.shell(f"{rotation}\nctl app rotate desk-api\n{previews}")
        self.assertEqual(failed, [])
        for url in urls:
            self.assertRaisesRegex(psycopg.OperationalError, "password", psycopg.connect, url.strip())
        self.assertEqual(request(node, "POST", "api-pr7.desk.test", "/-1"), set())
        self.assertEqual(request(node, "GET", "pr7.desk.test", "/db"), {"-1"})
        self.assertNotIn("-1", request(node, "GET", "desk.test", "/db"))
        with self.refuses("desk-pr7 is used by desk-api-pr7"):
            rung.ctl("app", "rm", "desk-pr7", "--with-data")
        self.shell("ctl app rm desk-api-pr7 --with-data; ctl app rm desk-pr7 --with-data")
        self.assertEqual(sorted(rung.ctl("db", "ls", "-o", "name").split()), ["desk", "desk_stats"])

        wait_for("the replicas", lambda: rung.ctl("can-lose", "1"))
        wait_for("the promotion", lambda: rung.ctl("promote", "n3", "--database", "desk", "-o", "json"))
        node = self.balancer(other_than=rung.nodes[2])
        with self.checking_client(node):
            rung.nodes[2].kill()
        self.assert_complete(node)
        rung.nodes[2].start()

        rung.ctl("db", "login", "add", "desk", "bi", "--read-only")
        url = rung.ctl("db", "url", "desk", "--login", "bi").strip()
        self.shell("ctl backup setup $PWD/backups --key-out key; ctl backup now")
        for it in rung.nodes:
            it.kill()
        restore = ["--restore", str(rung.folder / "backups"), "--key", str(rung.folder / "key")]
        node = Node(rung.folder, "m1", rung.nodes[0].address, restore)
        rung.nodes.append(node)
        wait_for("the restore", lambda: "ctl backup resume" in node.log.read_text(), 300)
        self.assertIn("the restore is complete", node.log.read_text())
        with self.checking_client(node) as failed:
            psycopg.connect(url).close()
        self.assertEqual(failed, [])
        self.assert_complete(node)


class Access(Case):
    @classmethod
    def setUpClass(cls):
        cls.rung = cls.enterClassContext(cluster(BIN))
        cls.rung.ctl("backup", "setup", str(cls.rung.folder / "backups"), "--key-out", str(cls.rung.folder / "key"))

    def variables(self, app):
        lines = self.rung.ctl("run", "--local", app, "--", "env").splitlines()
        return dict(it.split("=", 1) for it in lines if re.match(r"\w*(DATABASE|REDIS|QUEUE)_URL|FILES_", it))

    def sql(self, database, statement):
        with psycopg.connect(self.rung.ctl("db", "url", database).strip(), autocommit=True) as db:
            rows = db.execute(statement)
            return rows.fetchall() if rows.description else None

    def mark_moment(self):
        """A time between the earlier writes and the later ones."""
        self.rung.ctl("backup", "now")
        moment = int(time.time()) + 1
        wait_for("that moment", lambda: time.time() > moment + 1)
        return time.strftime("%FT%TZ", time.gmtime(moment))

    def test_an_app_reaches_only_the_stores_that_it_was_given(self):
        def put(it):
            keys = {f"aws_{name}": it[f"FILES_{name.upper()}"] for name in ("access_key_id", "secret_access_key")}
            client = boto3.client("s3", endpoint_url=it["FILES_ENDPOINT"], region_name="rung", **keys)
            client.put_object(Bucket="owner", Key="a", Body=b"")

        def for_owner(url):
            return re.sub(r"(?<=//)\w+|(?<=\d/)\w+$", "owner", url)

        clients = {
            "db": lambda it: psycopg.connect(for_owner(it["DATABASE_URL"])).close(),
            "redis": lambda it: redis.Redis.from_url(for_owner(it["REDIS_URL"])).ping(),
            "queue": lambda it: pika.BlockingConnection(pika.URLParameters(for_owner(it["QUEUE_URL"]))).close(),
            "files": put,
        }
        self.deploy("owner", *(f'{it}.callers = ["{it}"]' for it in clients))
        for given in clients:
            for section in clients.keys() - {given}:
                with self.refuses(f"{given} may not attach"):
                    self.deploy(given, f'{section}.of = "owner"')
            self.deploy(given, *(f'{it}.of = "owner"' if it == given else f"{it} = {{}}" for it in clients))
            variables = self.variables(given)
            for section, connect in clients.items():
                if section == given:
                    connect(variables)
                else:
                    self.assertRaisesRegex(Exception, "(?i)password|refused|denied", connect, variables)
        with self.refuses("db is attached to owner"):
            self.deploy("owner", *(f"{it} = {{}}" for it in clients))
        with self.refuses("owner is used by db, files, queue, redis"):
            self.rung.ctl("app", "rm", "owner")

    def test_a_pasted_url_follows_a_rotation_and_prevents_a_removal(self):
        self.deploy("shop", "[db]")
        url = self.rung.ctl("db", "url", "shop").strip()
        self.deploy("admin", f'env.DECLARED = "{url}"')
        self.rung.ctl("env", "set", "admin", f"PASTED={url}?connect_timeout=5")
        self.rung.ctl("app", "rotate", "shop")
        new = self.rung.ctl("db", "url", "shop").strip()
        self.assertNotEqual(new, url)
        self.rung.ctl("run", "admin", "--", "sh", "-c", f'test "$DECLARED $PASTED" = "{new} {new}?connect_timeout=5"')
        self.rung.ctl("app", "rm", "shop")
        with self.refuses("shop is used by admin"):
            self.rung.ctl("db", "rm", "shop")

    def test_restored_copies_attach_each_other_and_have_their_further_databases(self):
        self.deploy("site", '[db]\ncallers = ["api"]\n[db.stats]')
        self.deploy("api", 'db.of = "site"')
        self.sql("site_stats", "CREATE TABLE t AS SELECT 1 AS x")
        self.rung.ctl("backup", "restore", "site", "--as", "noon-site")
        self.rung.ctl("backup", "restore", "api", "--as", "noon")
        self.assertRegex(self.variables("noon")["DATABASE_URL"], "/noon-site$")
        self.assertRegex(self.variables("noon-site")["STATS_DATABASE_URL"], "/noon-site_stats$")
        self.assertEqual(self.sql("noon-site_stats", "SELECT x FROM t"), [(1,)])
        self.assertIn("it stays stopped", self.rung.ctl("backup", "restore", "api", "--as", "lone", "-o", "json"))
        moment = self.mark_moment()
        self.sql("site_stats", "DELETE FROM t")
        self.rung.ctl("backup", "restore", "site", "--accept-data-loss", "--at", moment)
        self.assertEqual(self.sql("site_stats", "SELECT x FROM t"), [(1,)])

    def test_logins_have_limits_and_a_fork_brings_back_a_tenant(self):
        self.deploy("crm", '[db]\nengine = "postgres"')
        self.sql("crm", "CREATE TABLE tickets AS SELECT id, id % 10 AS tenant FROM generate_series(1, 50) id")
        self.rung.ctl("db", "login", "add", "crm", "bi", "--read-only", "--connections", "3", "--statement-timeout", "1s")
        url, held = self.rung.ctl("db", "url", "crm", "--login", "bi").strip(), []
        self.addCleanup(lambda: [it.close() for it in held])
        for limit, refusal in (3, "too many connections for role"), (int(self.sql("crm", "SHOW max_connections")[0][0]) // 2, "reserved for apps"):
            with self.assertRaisesRegex(psycopg.OperationalError, refusal):
                while True:
                    held.append(psycopg.connect(url, autocommit=True))
            self.assertEqual(len(held), limit)
            self.assertRegex(self.rung.ctl("db", "top"), rf"\nbi@crm +{limit}\n")
            self.rung.ctl("db", "login", "add", "crm", "bi", "--connections", "0")
        self.assertRaises(psycopg.errors.QueryCanceled, held[0].execute, "SELECT pg_sleep(30)")

        moment = self.mark_moment()
        self.sql("crm", "DELETE FROM tickets WHERE tenant IN (7, 8)")
        fork, copy = (it for it in blocks("restore-a-cluster") if "shop-noon" in it and "ctl db" in it)
        fork = re.sub(r"--at \S+", f"--at {moment}", fork)
        self.shell(f"{fork}\n{copy}".replace("shop", "crm"))
        self.assertEqual(self.sql("crm", "SELECT count(*), count(*) FILTER (WHERE tenant = 7) FROM tickets"), [(45, 5)])
        with self.refuses("unused name"):
            self.rung.ctl("db", "fork", "crm", "crm-noon")
        self.rung.ctl("db", "fork", "crm", "brief", "--expires", "1s")
        wait_for("the expiry", lambda: "brief" not in self.rung.ctl("db", "ls", "-o", "name").split())


if __name__ == "__main__":
    unittest.main()
