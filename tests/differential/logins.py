"""Imports a site with several roles, and compares what each may do with a plain PostgreSQL server.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/differential/logins.py manage

`upgrade` moves to the PostgreSQL in --newer, on which the later parts then run.
"""

# test: slice; postgres::logins::manage manage presets app
# test: long; postgres::logins::recover restores failover
# test: long; postgres::logins::upgrade upgrade imports manage restores

import argparse
import json
import os
import subprocess
import tempfile
from datetime import UTC, datetime
from pathlib import Path

import psycopg
from harness import cluster, wait_for
from main import execute, plain_server

SOURCE = """
CREATE ROLE migrator LOGIN; CREATE ROLE "Web Anon"; CREATE ROLE gateway LOGIN NOINHERIT IN ROLE "Web Anon";
CREATE ROLE viewer; ALTER DATABASE shop OWNER TO migrator; SET ROLE migrator;
CREATE EXTENSION citext;
CREATE TABLE invoices AS SELECT n AS id, n % 10 AS tenant FROM generate_series(1, 100) n;
CREATE MATERIALIZED VIEW totals AS SELECT count(*) FROM generate_series(1, 100);
ALTER TABLE invoices ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON invoices TO shop USING (tenant = nullif(current_setting('app.tenant', true), '')::int);
CREATE POLICY sample ON invoices TO "Web Anon", viewer USING (id < 4);
GRANT SELECT, INSERT, UPDATE, DELETE ON invoices TO shop; GRANT SELECT (id) ON invoices TO "Web Anon", viewer;
CREATE TABLE audit (id serial, who text DEFAULT current_user);
GRANT SELECT, INSERT ON audit TO shop WITH GRANT OPTION; GRANT USAGE ON audit_id_seq TO shop;
CREATE TABLE forced AS SELECT generate_series(1, 5) AS n; CREATE MATERIALIZED VIEW copied AS TABLE forced;
ALTER TABLE forced ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY few ON forced TO migrator USING (n < 3); CREATE POLICY every ON forced TO viewer USING (true);
CREATE TABLE scoped AS TABLE forced; CREATE MATERIALIZED VIEW per_session AS TABLE scoped;
ALTER TABLE scoped ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON scoped USING (n = current_setting('app.missing')::int);
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO shop;
SET ROLE shop; GRANT SELECT ON audit TO gateway; SELECT lo_from_bytea(7, 'large'); RESET ROLE;
CREATE VIEW samples AS SELECT id FROM invoices; ALTER VIEW samples OWNER TO viewer; GRANT SELECT ON samples TO shop;
CREATE SCHEMA api AUTHORIZATION viewer; GRANT USAGE ON SCHEMA api TO shop;
CREATE FUNCTION api.sampled() RETURNS int8 SECURITY DEFINER LANGUAGE sql AS 'SELECT count(id) FROM public.invoices';
ALTER FUNCTION api.sampled OWNER TO viewer
"""
TICKETS = """
CREATE TABLE tickets (id int) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF tickets FOR VALUES FROM (0) TO (9);
INSERT INTO tickets SELECT generate_series(1, 4); CREATE TABLE tags AS TABLE tickets; CREATE VIEW tag_names AS TABLE tags;
CREATE VIEW definer AS TABLE tickets; CREATE VIEW nested AS TABLE definer;
CREATE VIEW invoker WITH (security_invoker) AS TABLE tickets; CREATE MATERIALIZED VIEW stored AS TABLE invoker
"""
RELATIONS = ["tickets", "part", "tags", "tag_names", "definer", "nested", "invoker", "stored"]
# The name of each login at the source, and on Rung.
LOGINS = {"migrator": "shop", "shop": "shop_app", "gateway": "gateway"}
COUNT = "SELECT count(id) FROM invoices"
PROBES = [COUNT, "/* cache 60s */ " + COUNT, "SELECT max(tenant) FROM invoices", "INSERT INTO invoices VALUES (0, 4)"]
PROBES += ["DELETE FROM audit", "TRUNCATE audit", "INSERT INTO audit DEFAULT VALUES", "SELECT FROM audit LIMIT 0"]
PROBES += ["TABLE forced", "TABLE totals", "TABLE samples", "SELECT api.sampled()", "SELECT lo_get(7)"]
PROBES += ["CREATE TABLE public.new ()", "CREATE TABLE api.new ()", "ALTER TABLE invoices DISABLE ROW LEVEL SECURITY"]
PROBES += ["CREATE ROLE other", "GRANT pg_execute_server_program TO CURRENT_USER", "TABLE pg_authid"]
PROBES += ["SELECT subconninfo FROM pg_subscription"]
DENIED, NOT_POPULATED = "42501", "55000"
MANIFEST = """name = "{name}"
domain = "{name}.localhost"
[release]
command = '''psql "$DATABASE_URL" -c "CREATE TABLE IF NOT EXISTS starts (who text); GRANT INSERT ON starts TO shop_app"'''
[web]
command = '''psql "$DATABASE_URL" -c "INSERT INTO starts VALUES (user)" && exec python3 -m http.server -b $HOST $PORT'''
[db]
engine = "postgres"
{login}
pool = "transaction"
pool_size = 1
reads = "replicas"
"""


def outcome(connection, statement):
    """The rows or the error code of a statement. Its changes are rolled back."""
    try:
        if statement.startswith(("SELECT", "TABLE", "/*")):
            return connection.execute(statement, prepare=True).fetchall()
        with connection.transaction(force_rollback=True):
            connection.execute("SET TRANSACTION READ WRITE")
            connection.execute(statement)
            return "done"
    except psycopg.Error as error:
        return error.sqlstate or "closed"


def attempt(url, statement="SELECT 1", **options):
    try:
        with psycopg.connect(url, autocommit=True, **options) as connection:
            return outcome(connection, statement)
    except psycopg.OperationalError:
        return "refused"


def expect(actual, expected):
    assert actual == expected, f"{actual!r} instead of {expected!r}"


class Site:
    def __init__(self, rung, source, roots, newer):
        self.rung, self.source, self.roots, self.newer = rung, source, roots, newer
        self.node = rung.nodes[1]
        self.environment = os.environ | {"XDG_CONFIG_HOME": str(rung.folder)}

    def ctl(self, line, *more, fails=False, says="", remote=False):
        target = ["--context", "test"] if remote else ["--data", self.node.data]
        command = [self.rung.folder / "ctl", *target, *line.split(), *more]
        options = {"cwd": self.rung.folder, "env": self.environment, "stdin": subprocess.DEVNULL}
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=600, **options)
        text = " ".join((done.stdout + done.stderr).split())
        assert fails in (None, bool(done.returncode)) and says in text, f"ctl {line}: {text}"
        return text

    def url(self, login, *options, database="shop"):
        return self.node.ctl("db", "url", database, "--login", login, *options).strip()

    def roles(self):
        return {it["name"]: it for it in json.loads(self.node.ctl("db", "role", "ls", "shop", "-o", "json"))}

    def dump(self, name):
        subprocess.check_call(["pg_dump", "-Fc", "-f", self.rung.folder / name, self.source])

    def deploy(self, name, login="shop_app", **expected):
        (self.rung.folder / name).mkdir(exist_ok=True)
        manifest = MANIFEST.format(name=name, login=f'login = "{login}"' if login else "")
        (self.rung.folder / name / "rung.toml").write_text(manifest)
        self.ctl(f"deploy {name}", **expected)

    def await_replicas(self):
        wait_for("replicas", lambda: self.ctl("db show shop").count("replica yes serving") == 2)

    def compare(self, database="shop"):
        """The clients take turns, so that they meet each other's pooled sessions and cached results."""
        clients = []
        for old, role in [*((it, "none") for it in LOGINS), ("gateway", '"Web Anon"')]:
            url = self.url(database if old == "migrator" else LOGINS[old], database=database)
            pair = [psycopg.connect(url, autocommit=True), psycopg.connect(self.source, user=old, autocommit=True)]
            for connection in pair:
                connection.execute(f"SET app.tenant = 3; SET ROLE {role}")
            clients.append(((old, role), pair))
        for probe in PROBES:
            for who, pair in clients:
                expect(*((who, probe, outcome(it, probe)) for it in pair))
        expect([outcome(clients[1][1][0], it) for it in (COUNT, "DELETE FROM audit")], [[(10,)], DENIED])
        for connection in (it for _, pair in clients for it in pair):
            connection.close()
        reports = self.url("reports", database=database)
        expect([attempt(reports, it) for it in ("TABLE totals", "DELETE FROM audit")], [[(100,)], DENIED])

    def start(self):
        execute(self.source, SOURCE)
        self.dump("site.dump")
        self.ctl("db create shop --engine postgres")
        self.await_replicas()
        self.ctl("db login add shop reports --read-only")
        self.ctl("db login add shop gateway --no-inherit")
        self.ctl("db restore shop site.dump --replace", says='unrecognized configuration parameter "app.missing"')
        views = [attempt(self.url("shop"), f"TABLE {it}") for it in ("copied", "per_session")]
        expect(views, [[(1,), (2,)], NOT_POPULATED])
        self.ctl("doctor", fails=None, says="public.invoices (own, sample)")
        self.ctl("db role grant shop --to gateway", "Web Anon")
        self.ctl("db login add shop shop_app")
        self.compare()
        self.deploy("shop", login=None, fails=True, says="[db] login")
        self.deploy("shop")
        assert "bypasses" not in self.ctl("doctor", fails=None)

    def imports(self):
        self.ctl("db backup shop --to before.dump")
        self.ctl("db restore shop site.dump --replace --keep-roles", says="is named shop_app")
        self.compare()
        self.ctl("db restore shop before.dump --replace")

    def manage(self):
        owner, before = self.url("shop"), self.roles()
        for name in ("rung_node", "rung_loader", "pg_monitor", "postgres", "template1", "public"):
            self.ctl(f"db login add shop {name}", fails=True, says="reserved")
            self.ctl(f"db role grant shop {name} --to reports", fails=True, says="reserved")
        self.ctl("db role add shop", 'a" SUPERUSER --', fails=True, says="no quote")
        self.ctl("db login add shop viewer --read-only", fails=True, says="other options")
        self.ctl("db role rm shop viewer", fails=True, says="policy sample")
        self.ctl("db login rm shop shop_app", fails=True, says="connects as")
        self.ctl("shard enable shop", fails=True, says="further logins")
        self.ctl("db create reports")
        self.ctl("db login add reports web", fails=True, says="embedded engine")
        self.refused_imports()
        expect(self.roles(), before)
        expect(attempt(owner, 'SET ROLE "Web Anon"'), "done")

        self.ctl("db login add shop writer --read-write")
        execute(owner, "CREATE SCHEMA later; CREATE TABLE later.t (id serial)")
        statements = ["TABLE later.t", "INSERT INTO later.t DEFAULT VALUES", "TRUNCATE later.t", *PROBES[-4:]]
        statements += [f"SET ROLE {it}" for it in ("shop", "rung_node", "rung_loader", "rung_roles", "viewer")]
        for login, allowed in (("reports", [[], DENIED]), ("writer", [[], "done"])):
            url = self.url(login)
            expect([attempt(url, it) for it in statements], allowed + [DENIED] * 10)
            others = [{"dbname": "reports"}, {"dbname": "postgres"}, {"user": "shop"}, {"user": "rung_loader"}]
            expect([attempt(url, **it) for it in others], ["refused"] * 4)
        for change, result in (("grant shop viewer --to", "done"), ("rm shop viewer --from", DENIED)):
            self.ctl(f"db role {change} writer")
            expect(attempt(self.url("writer"), "SET ROLE viewer"), result)
        for change in ("rotate", "rm"):
            urls = [self.url("writer"), self.url("writer", "--replica")]
            clients = [psycopg.connect(it, autocommit=True) for it in urls]
            expect([outcome(it, "/* cache 60s */ SELECT * FROM totals") for it in clients], [[(100,)]] * 2)
            self.ctl(f"db login {change} shop writer")
            expect([outcome(it, "SELECT 1") for it in clients] + [attempt(urls[0])], ["closed", "closed", "refused"])
        expect(self.roles(), before)
        self.ctl("db login add shop writer")
        expect(attempt(self.url("writer"), "/* cache 60s */ SELECT * FROM totals"), DENIED)
        self.from_a_laptop()

    def refused_imports(self):
        needs_superuser = "CREATE EXTENSION pg_buffercache; CREATE VIEW v AS TABLE pg_buffercache"
        execute(self.source, needs_superuser)
        for role, cause in (("rung_roles", "reserved"), ("extra", "pg_buffercache")):
            execute(self.source, f"CREATE ROLE {role}; GRANT SELECT ON audit TO {role}")
            self.dump("bad.dump")
            execute(self.source, f"DROP OWNED BY {role}; DROP ROLE {role}")
            self.ctl("db restore shop bad.dump --replace --keep-roles", fails=True, says=cause)
            expect(attempt(self.url("shop"), COUNT), [(100,)])

    def from_a_laptop(self):
        token = self.node.ctl("operator", "create", "ada", "--role", "admin").strip()
        login = [self.rung.folder / "ctl", "login", self.rung.nodes[2].address, "--name", "test"]
        subprocess.run(login, check=True, input=token, text=True, env=self.environment, capture_output=True)
        self.ctl("db login ls shop", remote=True, says="reports yes read-only")
        self.ctl("db shell shop --login reports -- -Atc", "SELECT user || '!'", remote=True, says="reports!")
        self.ctl("db backup shop --to own.dump", remote=True)
        assert "skipped" not in self.ctl("db restore shop own.dump --replace --keep-roles", remote=True)

    def presets(self):
        """On a second database, whose app runs as the owner."""
        self.ctl("db create desk --engine postgres")
        self.ctl("db role add desk shop_app")
        self.deploy("desk", login=None)
        owner = self.url("desk", database="desk")
        execute(owner, TICKETS)
        self.ctl("db backup desk --to before_logins.dump")

        def readable(login):
            counts = {it: attempt(self.url(login, database="desk"), f"SELECT count(*) FROM {it}") for it in RELATIONS}
            return {name: rows[0][0] for name, rows in counts.items() if rows != DENIED}

        self.ctl("db login add desk early --read-write")
        expect(readable("early"), dict.fromkeys(RELATIONS, 4))
        execute(owner, "ALTER TABLE tickets ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON tickets USING (id = 1)")
        self.ctl("db login add desk late --read-only")
        safe = {"tickets": 1, "invoker": 1, "tags": 4, "tag_names": 4}
        expect([readable("early"), readable("late")], [safe, safe])
        execute(owner, "GRANT SELECT ON nested TO late; REVOKE ALL ON tags FROM early")
        execute(owner, "CREATE TABLE newer PARTITION OF tickets DEFAULT; CREATE VIEW newest AS TABLE tickets")
        expect([attempt(self.url("late", database="desk"), f"TABLE {it}") for it in ("newer", "newest")], [DENIED] * 2)
        expect(readable("late"), safe | {"nested": 4})
        execute(owner, "ALTER VIEW newest SET (security_invoker); GRANT SELECT ON newest TO late")
        expect(attempt(self.url("late", database="desk"), "SELECT count(*) FROM newest"), [(1,)])
        execute(owner, "CREATE OR REPLACE VIEW newest AS TABLE tickets")
        expect(attempt(self.url("late", database="desk"), "TABLE newest"), DENIED)

        self.ctl("db backup desk --to with_policy.dump")
        execute(owner, "REVOKE ALL ON tag_names FROM late")
        before = [readable("early"), readable("late")]
        self.ctl("db restore desk site.dump --replace", fails=True, says="[db] login")
        self.ctl("db restore desk with_policy.dump --replace")
        expect([readable("early"), readable("late")], before)
        self.ctl("db restore desk before_logins.dump --replace")
        expect(set(readable("early")), set(before[0]))
        self.ctl("db restore desk with_policy.dump --replace")

        self.deploy("desk", login="desk")
        self.ctl("db restore desk site.dump --replace")
        expect(self.ctl("run desk -- sh -c", 'psql "$DATABASE_URL" -Atc "SELECT user || count(*) FROM invoices"')[-7:], "desk100")
        assert "the app of desk" not in self.ctl("doctor", fails=None)
        self.ctl("app rm desk --with-data")

    def app(self):
        old, reports = self.url("shop_app"), self.url("reports")
        self.ctl("app rotate shop")
        expect([attempt(old), attempt(reports)], ["refused", [(1,)]])
        expect(attempt(reports, "SELECT who, count(*) > 1 FROM starts GROUP BY 1"), [("shop_app", True)])
        self.ctl("run shop -- printenv DATABASE_REPLICA_URL", says="//shop_app:")
        self.deploy("fresh")
        expect(attempt(self.url("fresh", database="fresh"), "SELECT DISTINCT who FROM starts"), [("shop_app",)])
        expect(attempt(self.url("shop_app"), dbname="fresh"), "refused")

    def restores(self):
        (self.rung.folder / "target").mkdir()
        self.ctl("db login add shop former --read-only")
        former = self.url("former")
        self.ctl("db role grant shop viewer --to reports")
        self.ctl("backup setup --key-out recovery.key", self.rung.folder / "target")
        self.ctl("backup now")
        moment = datetime.now(UTC).isoformat()
        self.ctl("db login rm shop former")
        execute(self.url("shop"), "REVOKE ALL ON audit FROM reports")
        self.ctl("db role rm shop viewer --from reports")
        self.ctl("db login add shop recent --read-only")
        recent = self.url("recent")
        self.ctl("backup now")
        self.ctl(f"backup restore shop --at {moment} --accept-data-loss")
        expect([attempt(it, "TABLE totals") for it in (former, recent)], ["refused", [(100,)]])
        expect([attempt(self.url("reports"), it) for it in ("TABLE audit", "SET ROLE viewer")], [DENIED] * 2)
        self.ctl(f"backup restore shop --at {moment} --as trial")
        self.compare("trial")
        expect(attempt(self.url("reports"), dbname="trial"), "refused")

    def failover(self):
        self.await_replicas()
        self.ctl("promote n1 --database shop")
        self.await_replicas()
        url = self.url("reports")
        self.rung.nodes[0].kill()
        wait_for("a new primary", lambda: attempt(url, "DELETE FROM audit") == DENIED)

    def upgrade(self):
        version = subprocess.check_output([self.newer / "bin/postgres", "-V"], text=True).split()[2].split(".")[0]
        (self.roots / version).symlink_to(self.newer)
        wait_for("the new version", lambda: "copy the data" in self.ctl(f"db upgrade shop --to {version} --dry-run", fails=None))
        self.ctl("db login add shop removed")
        removed = self.url("removed")
        self.ctl(f"db upgrade shop --to {version}")
        self.ctl("db login rm shop removed")
        self.ctl("db login add shop added --read-only")
        self.ctl("db upgrade shop --rollback --accept-data-loss")
        expect([attempt(it, "TABLE totals") for it in (removed, self.url("added"))], ["refused", [(100,)]])
        self.ctl("db upgrade shop --finish")
        execute(self.url("gateway"), "ALTER ROLE gateway SET work_mem = 77")
        execute(self.url("shop"), "GRANT CREATE ON DATABASE shop TO gateway")
        url, acknowledged = self.url("shop_app"), 0
        command = [self.rung.folder / "ctl", "--data", self.node.data, "db", "upgrade", "shop", "--to", version]
        with subprocess.Popen(command) as upgrade:
            while upgrade.poll() is None:
                try:
                    execute(url, "INSERT INTO audit (who) SELECT 'fence' FROM pg_sleep(0.05)")
                    acknowledged += 1
                except psycopg.OperationalError:
                    continue
        expect(upgrade.returncode, 0)
        assert attempt(url, "SELECT count(*) FROM audit WHERE who = 'fence'")[0][0] >= acknowledged > 0
        carried = "SELECT current_setting('work_mem'), has_database_privilege('shop', 'CREATE')"
        expect(attempt(self.url("gateway"), carried), [("77kB", True)])
        self.ctl("db upgrade shop --finish")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="+", choices=["imports", "manage", "presets", "app", "restores", "failover", "upgrade"])
    parser.add_argument("--newer", type=Path, default="/opt/pg17", help="the prefix of a newer PostgreSQL")
    options = parser.parse_args()
    if "upgrade" in options.parts and not options.newer.exists():
        print(f"SKIPPED logins::upgrade: PostgreSQL is not in {options.newer}")
        return
    with tempfile.TemporaryDirectory() as roots, plain_server() as (_, source):
        Path(roots).chmod(0o755)
        os.environ["RUNG_POSTGRES_ROOTS"] = roots
        with cluster(Path(os.environ.get("RUNG_BIN", "target/debug")), 2) as rung:
            rung.add_node("--admin", f"{rung.network}.13:7443", address=f"{rung.network}.13")
            wait_for("the roles to be placed", rung.is_settled)
            site = Site(rung, source, Path(roots), options.newer)
            for part in ["start", *options.parts]:
                getattr(site, part)()
                site.compare()
                print(f"ok {part}", flush=True)


if __name__ == "__main__":
    main()
