"""Environments, workspaces, and what a deployer of previews may do."""

# test: ci; apps::environments

import os
import subprocess
import unittest

from harness import BIN, CtlError, cluster, wait_for
from main import IDLE, blocks, request

SERVER = "require('http').createServer((_, it) => it.end(require('lib'))).listen(process.env.PORT, process.env.HOST)"


class Environments(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.rung = cls.enterClassContext(cluster(BIN, nodes=0))
        cls.port = f"{cls.rung.network}.11:7443"
        cls.node = cls.rung.add_node("--admin", cls.port, "--slow-statement", "1ms")
        wait_for("the roles", cls.rung.is_settled)

    def write(self, name, files):
        for path, text in files.items():
            file = self.rung.folder / name / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        return str(self.rung.folder / name)

    def ctl(self, token, *words):
        """Returns all that it prints. Without a token, it uses the node's socket."""
        target = {"RUNG_URL": f"https://{self.port}", "RUNG_TOKEN": token} if token else {"RUNG_DATA": str(self.node.data)}
        variables = os.environ | target | {"XDG_CONFIG_HOME": str(self.rung.folder)}
        done = subprocess.run([self.rung.folder / "ctl", *words], env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        if done.returncode:
            raise CtlError(done.stdout)
        return done.stdout

    def test_the_environment_of_the_guide_is_seeded_once(self):
        base = 'name = "shop"\ndomain = "shop.test"\nweb.command = "exec python3 -m http.server $PORT -b $HOST"\nweb.instances = 2'
        section = next(it for it in blocks("deploy-staging") if it.startswith("[environment."))
        seed = """psql "$DATABASE_URL" -c 'CREATE TABLE IF NOT EXISTS t (x int)' -c 'INSERT INTO t VALUES (1)'"""
        folder = self.write("shop", {"rung.toml": f"{base}\n{IDLE}\n[db]\n{section}", "seed.sh": seed})
        for edition in "12":
            self.write("shop", {"edition": edition})
            output = self.ctl(None, "deploy", folder, "--environment", "staging")
            self.assertEqual(output.splitlines()[-1], "shop-staging is at http://staging.example.org:8080")
        self.assertEqual(self.rung.ctl("db", "shell", "shop-staging", "--", "-Atc", "SELECT count(*) FROM t"), "1\n")
        self.assertEqual(next(it["web"]["want"] for it in self.rung.status()["apps"] if it["name"] == "shop-staging"), 1)
        self.assertNotIn("shop-staging", self.rung.ctl("cron", "ls"))

    def test_a_failed_first_deploy_prints_its_error_once(self):
        folder = self.write("new", {"rung.toml": f"name = 'new'\n{IDLE}\n[build]\ncommand = 'echo no $((6 * 7)); false'"})
        with self.assertRaises(CtlError) as caught:
            self.ctl(None, "deploy", folder)
        self.assertEqual((str(caught.exception).count("no 42"), "ctl logs" in str(caught.exception)), (1, False), caught.exception)

    def test_a_service_finds_its_sibling_package_after_that_was_built(self):
        library = '{"name": "lib", "version": "1.0.0", "scripts": {"build": "cp source.js index.js"}}'
        service = '{"scripts": {"start": "node server.js"}, "dependencies": {"lib": "1.0.0"}}'
        files = {f"apps/{app}/{name}": text for app in ("api", "admin") for name, text in [("package.json", service), ("server.js", SERVER)]}
        files |= {"packages/lib/package.json": library, "packages/lib/source.js": "module.exports = 'shared'"}
        top = self.write("repo", files | {"package.json": '{"workspaces": ["apps/*", "packages/*"]}', ".npmrc": "offline=true"})
        self.assertRaisesRegex(CtlError, "apps/admin, apps/api", self.rung.ctl, "init", top)
        self.rung.ctl("init", f"{top}/apps/api")
        self.rung.ctl("deploy", f"{top}/apps/api")
        self.assertEqual(request(self.node, "GET", "api.test", "/"), {"shared"})

    @unittest.skipIf(os.geteuid(), "nodes accept deployers only when they run as root")
    def test_a_deployer_of_previews_reads_granted_logs_and_no_other_data(self):
        secret = self.write("secrets", {"env": "KEY=0123456789abcdef"}) + "/env"
        folder = self.write("crm", {"rung.toml": "name = 'crm'\nworker.w.command = 'echo key $KEY; exec sleep 999'\n[db]"})
        self.rung.ctl("deploy", folder, "--env-file", secret)
        self.rung.ctl("db", "shell", "crm", "--", "-c", "CREATE TABLE t (x int)")
        self.rung.ctl("db", "backup", "crm", "--to", backup := f"{self.rung.folder}/crm.db")
        grant = ["--role", "deployer", "--app", "crm-pr-*", "--app", "blog"]
        plain, reader = (self.rung.ctl("operator", "add", *it, *grant).strip() for it in (["a"], ["b", "--logs", "crm"]))
        wait_for("the masked line", lambda: "key [masked]" in self.ctl(reader, "logs", "crm"))
        self.assertNotIn("key", self.ctl(reader, "logs", "crm", "--grep", "0123"))
        self.ctl(plain, "db", "create", "crm-pr-1", "--engine", "embedded")
        self.ctl(plain, "db", "restore", "crm-pr-1", backup, "--replace")
        for database in "crm", "crm-pr-1":
            self.rung.ctl("db", "shell", database, "--", "-c", "SELECT sum(x) FROM generate_series(1, 200000) x")
        top = self.ctl(plain, "db", "top", "-o", "json")
        self.assertTrue('"crm-pr-1"' in top and '"crm"' not in top, top)
        dump = self.write("dump", {"dump": "PGDMP and more of a dump"}) + "/dump"
        for token, *words in [
            (plain, "logs", "crm"),
            (reader, "logs", "crm", "--requests", "--show-query"),
            (reader, "env", "ls", "crm"),
            (reader, "db", "restore", "crm", backup, "--replace"),
            (plain, "db", "restore", "crm-pr-1", dump, "--replace"),
            (plain, "db", "create", "blog"),
        ]:
            self.assertRaisesRegex(CtlError, "forbidden", self.ctl, token, *words)


if __name__ == "__main__":
    unittest.main()
