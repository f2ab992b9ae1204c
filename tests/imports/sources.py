"""The checks, the dump and the load of an import, with sources that are not plain.

    PYTHONPATH=scripts/bench python3 tests/imports/sources.py [CASE...] [POSTGRES_PREFIX]
"""

# test: long; postgres::import_sources
# test: long; postgres::import_sources_18 /opt/pg18

import contextlib
import subprocess
import sys
from pathlib import Path

import psycopg
from common import Import, error_of, servers
from harness import wait_for
from import_source import query

# A provider's schema, and an extension with a table that only a superuser can create.
PROVIDER = """
    RESET ROLE; CREATE ROLE rdsadmin SUPERUSER LOGIN; CREATE ROLE pool SUPERUSER LOGIN;
    CREATE SCHEMA "Auth" AUTHORIZATION rdsadmin; CREATE SCHEMA vault;
    CREATE TABLE "Auth".users (id int UNIQUE); ALTER TABLE "Auth".users OWNER TO rdsadmin;
    CREATE UNLOGGED TABLE "Auth".requests ();
    CREATE EXTENSION dblink; CREATE TABLE vault.secrets AS SELECT 1 AS n; ALTER EXTENSION dblink ADD TABLE vault.secrets;
    UPDATE pg_extension SET extconfig = ARRAY['vault.secrets'::regclass::oid], extcondition = '{""}' WHERE extname = 'dblink';
    ALTER TABLE writes ADD CONSTRAINT author FOREIGN KEY (n) REFERENCES "Auth".users (id)
"""
# `a` is dumped first, and is larger than the pipes. Its load waits for the advisory lock 1.
PAUSABLE = """
    CREATE FUNCTION waits() RETURNS bool LANGUAGE sql AS 'SELECT pg_advisory_xact_lock_shared(1) IS NOT NULL';
    CREATE TABLE a (id int PRIMARY KEY CHECK (id > 1 OR waits()), note text);
    INSERT INTO a SELECT n, repeat('x', 500) FROM generate_series(1, 60000) n;
    CREATE TABLE cache AS SELECT 1 AS n; ALTER TABLE cache ADD PRIMARY KEY (n);
"""
DUMP = "FROM pg_stat_activity WHERE usename = 'mover' AND query ^@ 'COPY public.a '"


def settings(rung, source):
    source.close()
    source.start("timezone=Asia/Tokyo", "datestyle=ISO,DMY", "default_transaction_isolation=serializable")
    it = Import(rung, source, "zoned", "RESET ROLE; CREATE SCHEMA AUTHORIZATION app")
    query(it.admin, "GRANT app TO mover; ALTER ROLE app IN DATABASE zoned SET default_text_search_config = 'german'")
    query(it.app, "CREATE TABLE one AS SELECT 1 AS n; CREATE TABLE two (); CREATE TABLE three ()")
    it.run(*it.start, "--plain")
    results = """SELECT '2026-01-31 20:00Z'::timestamptz::date, '02/03/2026'::date, to_tsvector('Häuser')::text,
        current_setting('transaction_isolation'), current_schema, n FROM one"""
    assert query(it.url(), results) == query(it.app, results)
    query(it.admin, "REVOKE app FROM mover")
    source.close()
    source.start()


def hosted(rung, source):
    it = Import(rung, source, "hosted", PROVIDER)
    it.refuses(it.start, "--exclude-schema", "Auth", "dblink will be skipped, with vault.secrets")
    start = [*it.start, "--exclude-schema", "Auth,vault"]
    it.refuses([*start, "--dry-run"], "cannot be loaded", "Auth")
    assert it.name not in it.ctl("db", "ls")
    query(it.admin, "ALTER TABLE writes DROP CONSTRAINT author; INSERT INTO writes (n) VALUES (1)")
    assert "problem" not in it.run(*start, "--dry-run", codes=(0, 3))
    it.assert_source_is_as_before()
    it.run(*start)
    with psycopg.connect(source.url(it.name, "pool")):
        it.refuses(["--finish"], "superusers")
    with psycopg.connect(source.url(it.name, "rdsadmin")) as monitor:
        monitor.execute("""CREATE TYPE "Auth".level AS ENUM ('low'); ALTER TABLE "Auth".users ADD name text; COMMIT""")
        monitor.execute("INSERT INTO writes (n) VALUES (2)")
        it.refuses(["--finish"], "superusers")
        monitor.commit()
        it.run("--finish")
        monitor.execute("SELECT")
    assert query(it.url(), "SELECT count(*), to_regnamespace('vault') FROM writes") == [(2, None)]


def standby(rung, source):
    it = Import(rung, source, "mirrored")
    for names, is_refused in ("ANY 1 (east, *)", True), ("east, west", False):
        source.close()
        source.start(f"synchronous_standby_names={names}", "synchronous_commit=local")
        assert ("synchronous standby" in it.run(*it.start, "--dry-run", codes=(0, 3, 5))) == is_refused
    source.close()
    source.start()


def locks(rung, source):
    tables = "DO $$ BEGIN FOR n IN 1..300 LOOP EXECUTE format('CREATE TABLE t%s (id serial PRIMARY KEY, v text)', n); END LOOP; END $$"
    it = Import(rung, source, "tenants", tables)
    it.ctl("db", "create", it.name, "--engine", "postgres")
    it.ctl("db", "set", it.name, "max_connections=30")
    it.run(*it.start, "--plain")
    again = [*it.start, "--plain", "--replace"]
    remedy = it.refuses([*again, "--dry-run"], "locks").split("`ctl ")[1].split("`")[0]
    it.ctl(*remedy.split())
    it.run(*again)


@contextlib.contextmanager
def paused_load(it, *options):
    """Starts an import, whose load waits at its first row until the block ends."""
    with psycopg.connect(it.superuser(), autocommit=True) as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        it.begin(*it.start, "--replace", *options)
        wait_for("the load", lambda: holder.execute("SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted").rowcount)
        assert query(it.admin, f"SELECT {DUMP} AND state = 'active'"), "the dump ended before the load began"
        yield holder


def stream(rung, source):
    it = Import(rung, source, "streamed", PAUSABLE)
    it.ctl("db", "create", it.name, "--engine", "postgres")
    query(it.url(), "CREATE TABLE earlier ()")
    # The source fails in the middle of a table, and refuses further attempts.
    with paused_load(it, "--plain"):
        query(it.admin, f"ALTER ROLE mover NOLOGIN; SELECT pg_terminate_backend(pid) {DUMP}")
    it.wait("progress", "'activity': ''")
    it.run("--cancel", "--force", "--open")
    assert not error_of(it.url(), "TABLE earlier")
    query(it.admin, "ALTER ROLE mover LOGIN")

    with psycopg.connect(it.admin, autocommit=True) as job:
        with paused_load(it):
            job.pgconn.send_query(b"TRUNCATE cache")
        while job.pgconn.get_result():
            pass
    it.wait("phase", "following")
    it.run("--finish")
    assert query(it.url(), "SELECT count(*), (SELECT count(*) FROM cache) FROM a") == [(60000, 0)]


def locale(rung, source):
    query(source.url("postgres"), "CREATE DATABASE words TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv'")
    dump, app = rung.folder / "words.dump", rung.folder / "words"
    subprocess.run([source.programs / "pg_dump", "-Fc", "-f", dump, source.url("words")], check=True)
    rung.ctl("db", "restore", "words", str(dump), "--replace")
    order = "SELECT unnest('{z,B,a,ä}'::text[]) ORDER BY 1"
    assert query(rung.ctl("db", "url", "words").strip(), order) == query(source.url("words"), order)

    def deploy(tag: str) -> str:
        app.mkdir(exist_ok=True)
        cron = 'cron.idle = { schedule = "@yearly", command = "true" }'
        Path(app, "rung.toml").write_text(f'name = "words"\n{cron}\n[db]\nengine = "postgres"\nlocale = "{tag}"\n')
        command = [rung.folder / "ctl", "--data", rung.nodes[0].data, "deploy", app]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        return result.stderr if result.returncode else ""

    # The locale from `ctl init` does not stand in the way, but a change to it is refused.
    assert "exists with the locale sv" in deploy("de")
    assert [deploy("en-US"), deploy("en-US"), deploy("sv")] == ["", "", ""]
    assert "exists with the locale sv" in deploy("en-US")


if __name__ == "__main__":
    cases = [settings, hosted, standby, locks, stream, locale]
    with servers(1) as started:
        for case in [it for it in cases if it.__name__ in sys.argv] or cases:
            case(*started)
            print("ok", case.__name__, flush=True)
