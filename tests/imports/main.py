"""Imports from a plain PostgreSQL, which is also the oracle.

    PYTHONPATH=scripts/bench python3 tests/imports/main.py [CASE...] [POSTGRES_PREFIX]
"""

# test: ci; postgres::import site
# test: long; postgres::import_cases
# test: long; postgres::import_cases_18 /opt/pg18

import contextlib
import re
import shutil
import subprocess
import sys
from pathlib import Path

import psycopg
from common import Import, error_of, servers
from harness import wait_for
from import_source import PASSWORD, Writer, query

CHANGES = r"""
    INSERT INTO invoices (tenant) VALUES (1), (2); DELETE FROM invoices WHERE tenant = 3;
    INSERT INTO parts VALUES (1, 'fine'), (2, NULL); INSERT INTO "it's :tables"."a ""b\" DEFAULT VALUES;
    TRUNCATE scratch; INSERT INTO scratch VALUES (2); UPDATE scratch SET n = 3; ALTER SEQUENCE restarted RESTART 77
"""


def dump(source, url):
    text = subprocess.check_output([source.programs / "pg_dump", "-Ox", "--exclude-table-data=writes*", url], text=True)
    return sorted(re.findall(r"(?m)^(?!--|\\).+", text))


def assert_password_is_hidden(it):
    secret = PASSWORD.split(" ", 1)[1]
    files = subprocess.run(["grep", "-rlF", secret, it.node.data, it.node.log], capture_output=True, text=True, check=False).stdout.split()
    assert [(Path(file).name, Path(file).stat().st_mode & 0o777) for file in files] == [("passfile", 0o600)], files
    shown = subprocess.check_output(["ps", "-ww", "-o", "args", "--sid", str(it.node.process.pid)], text=True)
    assert "psql" in shown
    assert secret not in shown + it.ctl("events") + it.ctl("audit") + str(it.status())


def site(rung, source):
    query(source.url("postgres"), "CREATE ROLE clerks CREATEDB ROLE app IN ROLE pg_monitor; CREATE ROLE stranger")
    it = Import(rung, source, "shop", (Path(__file__).parent / "site.sql").read_text())
    writer = Writer(it.app, 20)
    assert "create the publication" in it.run(*it.start, "--dry-run", codes=(0, 3))
    it.assert_source_is_as_before()
    print(it.run(*it.start))
    reader, owner = it.reader(), it.url()
    writer.add(owner)
    for sql in CHANGES, "VACUUM FULL invoices", "REINDEX TABLE CONCURRENTLY invoices":
        query(it.admin, sql)
    wait_for("the changes", lambda: query(reader, "TABLE scratch") == [(3,)])
    wait_for("the lag", lambda: it.status()["progress"]["lag_bytes"] is not None)
    assert "unfinished import" in error_of(owner)
    assert "permission denied" in error_of(reader, "BEGIN READ WRITE; DELETE FROM scratch")
    assert "permission denied" in error_of(reader, "SELECT subconninfo FROM pg_subscription")
    assert_password_is_hidden(it)

    with psycopg.connect(source.url("postgres", "app")) as elsewhere, contextlib.closing(psycopg.connect(it.app)) as late:
        late.execute("CREATE TEMP TABLE t (n serial); SET synchronous_commit = off; COMMIT; BEGIN; INSERT INTO writes (n) VALUES (-2)")
        print(it.run("--status"), it.run("--finish"))
        elsewhere.execute("SELECT")
    print(f"writes paused for {writer.check(it.admin, owner):.2f} s")
    assert "permission denied for database" in error_of(it.app)
    assert "read-only" in error_of(it.admin, "DELETE FROM scratch")
    assert not error_of(source.url("postgres", "app"))
    expected, actual = dump(source, it.admin), dump(source, it.superuser())
    assert expected == actual, set(expected) ^ set(actual)
    assert query(owner, "TABLE report") == [(2,)]
    it.ctl("db", "login", "add", "shop", "app")
    assert query(it.url("--login", "app"), "SELECT count(*) FROM invoices") == [(11,)]
    assert not query(owner, """SELECT FROM pg_roles WHERE rolname IN ('mover', 'stranger', 'rung_import')
        OR rolname = 'clerks' AND (rolcreatedb OR pg_has_role(oid, 'pg_monitor', 'MEMBER'))""")
    app = rung.folder / "app"
    app.mkdir()
    (app / "rung.toml").write_text('name = "shop"\ncron.idle = { schedule = "@yearly", command = "true" }\ndb.engine = "postgres"\n')
    assert "[db] login" in it.ctl("deploy", app, codes=(5,))
    it.refuses(["--cancel"], "the import is finished")
    wait_for("the removal of the password", lambda: not list(it.node.data.glob("pg/tmp/*/passfile")))
    query(it.admin, it.status()["undo"])
    it.assert_source_is_as_before()


def refusals(rung, source):
    it = Import(rung, source, "refused", """
        CREATE TABLE keyless (n int); CREATE TABLE deferred (n int PRIMARY KEY DEFERRABLE);
        CREATE TABLE documents (j json); ALTER TABLE documents REPLICA IDENTITY FULL;
        CREATE TABLE derived (n int GENERATED ALWAYS AS (1) STORED); ALTER TABLE derived REPLICA IDENTITY FULL;
        CREATE UNLOGGED TABLE cache (n int); SELECT lo_create(0);
        ALTER TABLE writes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; RESET ROLE; CREATE ROLE weak LOGIN""")
    url = it.start[1]
    for bad in url.replace("@", ":hunter2@"), url + "?password=hunter2", url + "?passfile=x", "postgres://a@%2Fnone/b":
        assert "hunter2" not in it.refuses(["--from", bad], "URL of the source is not valid")
    it.refuses(["--from", url], "password")
    with psycopg.connect(it.app):
        it.refuses(["--from", source.url(it.name, "weak")], "GRANT boss", "GRANT CREATE", "REPLICATION", "BYPASSRLS", "pg_signal")
    source.close()
    source.start("wal_level=replica", "max_slot_wal_keep_size=-1")
    print(it.refuses(it.start, "wal_level", "--accept-unlimited-wal", "deferred, public.keyless", "documents", "derived", "cache", "large objects"))
    assert it.name not in it.ctl("db", "ls")
    assert "stop the writers first" in it.run(*it.start, "--plain")
    assert dump(source, it.admin) == dump(source, it.superuser())
    it.assert_source_is_as_before()
    source.close()
    source.start("max_slot_wal_keep_size=-1")
    query(it.admin, "DROP TABLE keyless, deferred, documents, derived")
    accepted = [*it.start, "--accept-unlimited-wal", "--accept-data-loss"]
    it.refuses(accepted, "--replace")
    with contextlib.closing(psycopg.connect(it.url(), autocommit=True)) as rehearsal:
        it.run(*accepted, "--replace")
        with contextlib.suppress(psycopg.OperationalError):
            rehearsal.execute("SELECT")
        assert rehearsal.closed
    it.refuses(accepted, "unfinished import")
    assert "unfinished import" in it.ctl("db", "rm", it.name, "--without-backup", codes=(5,))
    source.close()
    it.wait("problem", "source")
    assert "pg_drop_replication_slot" in it.run("--cancel", "--force", "--open")
    query(it.url(), "DELETE FROM cache")
    source.start()
    query(it.admin, it.status()["cleanup"])
    it.assert_source_is_as_before()
    it.ctl("db", "rm", it.name, "--without-backup")


def changes(rung, source):
    it = Import(rung, source, "changed", "CREATE TYPE mood AS ENUM (); CREATE TABLE prices (n int PRIMARY KEY); CREATE TABLE t (n int PRIMARY KEY)")
    it.run(*it.start)
    query(it.admin, "CREATE TABLE brief ()")
    it.wait("problem", "public.brief")
    assert "schema of the source has changed" in it.ctl("events")
    query(it.admin, "DROP TABLE brief")
    it.refuses(["--finish"], "public.brief")
    it.run("--cancel")
    it.run(*it.start, "--replace")
    query(it.superuser(), "INSERT INTO t VALUES (1)")
    query(it.admin, "INSERT INTO t VALUES (1)")
    it.wait("problem", "t_pkey", "conflict detected")
    assert source.log.read_text().count("starting logical decoding") < 20, "the worker restarts without a delay"
    query(it.admin, """ALTER TABLE prices ALTER n TYPE int USING n * 100; ALTER TYPE mood ADD VALUE 'new';
        ALTER TABLE t ADD m int; SELECT lo_create(7)""")
    it.refuses(["--finish"], "large objects, public.prices, public.t, type public.mood")
    it.run("--cancel")
    it.assert_source_is_as_before()
    assert "unfinished import" in error_of(it.url())

    query(it.admin, "SELECT lo_unlink(7)")
    it.run(*it.start, "--replace")
    drop = "SELECT pg_terminate_backend(active_pid, 5000), pg_drop_replication_slot(slot_name) FROM pg_replication_slots"
    wait_for("the dropped slot", lambda: not error_of(it.admin, drop))
    it.wait("problem", "lost the replication slot")
    it.refuses(["--finish"], "lost the replication slot")
    it.run("--cancel")
    query(it.admin, "ALTER TABLE t ADD CHECK (current_setting('port') = '5544')")
    it.refuses([*it.start, "--replace"], "cannot be loaded", "t_check")
    it.assert_source_is_as_before()


def writers(rung, source):
    it = Import(rung, source, "busy", "REVOKE CONNECT ON DATABASE busy FROM PUBLIC; GRANT CONNECT ON DATABASE busy TO app WITH GRANT OPTION")
    it.run(*it.start)
    with psycopg.connect(it.admin):
        it.refuses(["--finish"], "superusers")
    query(it.app, "BEGIN; INSERT INTO writes (n) VALUES (1); PREPARE TRANSACTION 'open'")
    it.refuses(["--finish"], "prepared transactions: open")
    query(it.app, "COMMIT PREPARED 'open'")
    with it.stuck_client():
        it.refuses(["--finish"], "did not exit")
    query(it.app, "INSERT INTO writes (n) VALUES (2)")
    with it.stuck_client():
        it.begin("--finish")
        wait_for("the fence", lambda: error_of(it.app))
        it.run("--cancel")
    it.assert_source_is_as_before()


def restore(rung, source):
    it, archive = Import(rung, source, "archived", "INSERT INTO writes (n) VALUES (1)"), rung.folder / "archive"
    it.run(*it.start)
    archive.mkdir()
    it.ctl("db", "archive", it.name, "--to", archive)
    wait_for("a base backup", lambda: rung.ctl("db", "archive", "ls", it.name))
    assert "unfinished import" in it.ctl("db", "restore", it.name, "--archive", archive, "--replace", codes=(5,))
    it.ctl("db", "restore", "staging", "--archive", archive, "--replace")
    staging = rung.ctl("db", "url", "staging").strip()
    query(it.app, "INSERT INTO writes (n) VALUES (2)")
    it.run("--finish")
    assert not query(staging, "SELECT FROM pg_subscription")
    assert [len(query(url, "TABLE writes")) for url in (staging, it.url())] == [1, 2]


def tls(rung, source):
    it = Import(rung, source, "encrypted")
    it.refuses(["--from", it.start[1] + "?sslmode=require", *it.start[2:]], "SSL")
    for name in "server", "other":
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={source.host} -keyout {name}.key -out {name}.crt"
        subprocess.run(command.split(), cwd=source.data, check=True, capture_output=True)
    shutil.chown(source.data / "server.key", source.data.owner())
    source.close()
    source.start("ssl=on")
    it.refuses([*it.start, "--ca", source.data / "other.crt"], "certificate")
    it.run(*it.start, "--ca", source.data / "server.crt")
    it.run("--finish")


if __name__ == "__main__":
    cases = [site, refusals, changes, writers, restore, tls]
    with servers(1) as started:
        for case in [it for it in cases if it.__name__ in sys.argv] or cases:
            case(*started)
            print("ok", case.__name__, flush=True)
