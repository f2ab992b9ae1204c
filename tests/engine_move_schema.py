"""Compares the schema after a move with that of a PostgreSQL that ran the same DDL, and moves back.

    PYTHONPATH=scripts/bench python3 tests/engine_move_schema.py [--blocking]
"""

# test: ci; postgres::engine_move_schema
# test: long; postgres::engine_move_schema_blocking --blocking

import contextlib
import difflib
import re
import subprocess
import sys
from pathlib import Path

import psycopg
from harness import BIN, cluster, wait_for

CLAUSES = (Path(__file__).parent / "fixtures/clauses.sql").read_text()
# In [declared|moved], the embedded engine gets the first part and PostgreSQL the second.
# docs/how-to/move-to-postgresql.md lists each of these.
DIFFERENCES = """
    CREATE [UNLOGGED|] TABLE d (a int, b text [COLLATE "C"|], c int, j jsonb);
    [ALTER TABLE d REPLICA IDENTITY FULL;|]
    CREATE SEQUENCE cached [CACHE 20|];
    CREATE SEQUENCE widened AS int [MAXVALUE 99|]; ALTER SEQUENCE widened AS bigint;
    CREATE INDEX [|d_a_idx] ON d (a) INCLUDE (b);
    CREATE INDEX narrowed ON d (a) [INCLUDE (c)|]; ALTER TABLE d DROP c;
    CREATE UNIQUE INDEX impossible ON d [USING hash|] (a);
    CREATE TABLE twice (a int PRIMARY KEY [UNIQUE)|); ALTER TABLE twice ADD UNIQUE (a)];
    CREATE TABLE retyped (a [varchar|text] DEFAULT 'x'); ALTER TABLE retyped ALTER a TYPE text;
    CREATE VIEW aliased AS SELECT a FROM twice [|AS twice]; ALTER TABLE twice RENAME TO renamed;
    CREATE VIEW widening AS SELECT * FROM [|(SELECT a FROM retyped)] retyped; ALTER TABLE retyped ADD b int;
    [|CREATE EXTENSION pg_trgm; CREATE EXTENSION btree_gin; CREATE EXTENSION btree_gist;]
    CREATE INDEX trigrams ON d USING gin (b gin_trgm_ops, a); CREATE INDEX nearest ON d USING gist (a);
    CREATE VIEW guarded (n) WITH (check_option = local) AS SELECT a FROM d;
    CREATE INDEX risky ON d (j);
"""
REFUSE_SESSIONS = "ALTER DATABASE shop SET local_preload_libraries = missing"
LARGE_ROW = """
    INSERT INTO documents (id, body, words, url)
    SELECT 1, jsonb_agg(md5(n::text)), array_agg(md5(n::text)), string_agg(md5(n::text), '') FROM generate_series(1, 200) n
"""


def run(*command, script=None):
    return subprocess.run(command, input=script, stdout=subprocess.PIPE, text=True, check=True).stdout


def psql(url, script):
    return run("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", url, script=script).strip()


def schema(url):
    return re.sub(r"(?m)^(--|\\).*\n", "", run("pg_dump", "-sOx", url))


def assert_same(expected, actual):
    assert expected == actual, "\n".join(difflib.unified_diff(expected.splitlines(), actual.splitlines()))


def ctl(rung, *arguments, succeeds=True):
    """Returns stdout and stderr."""
    command = [rung.folder / "ctl", "--data", rung.nodes[0].data, *arguments]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert (result.returncode == 0) == succeeds, result.stdout
    return result.stdout


def engines(rung):
    return {it["database"]: it.get("engine", "embedded") for it in rung.status()["db"]}


def too_many_connections_refuse_the_move(rung, move):
    urls = [node.ctl("db", "url", "shop").strip() for node in rung.nodes]
    with contextlib.ExitStack() as connections:
        for number in range(198):
            connections.enter_context(psycopg.connect(urls[number % len(urls)], sslmode="disable"))
        assert "PostgreSQL accepts 197" in ctl(rung, *move, succeeds=False)
        assert "warning: shop has 198 connections" in ctl(rung, *move, "--force", "--dry-run", succeeds=False)
    wait_for("closed connections", lambda: "connections" not in ctl(rung, *move, "--dry-run", succeeds=False))


def the_final_backup_returns_to_the_embedded_engine(rung, url, backup):
    truncated = rung.folder / "truncated.db"
    truncated.write_bytes(backup.read_bytes()[:5000])
    ctl(rung, "db", "restore", "shop", truncated, "--replace", succeeds=False)
    assert engines(rung) == {"shop": "postgres"}
    with psycopg.connect(url, autocommit=True) as session:
        session.execute(REFUSE_SESSIONS)
        assert "--without-backup" in ctl(rung, "db", "restore", "shop", backup, "--replace", succeeds=False)
        session.execute("ALTER DATABASE shop RESET ALL")
    assert engines(rung) == {"shop": "postgres"}
    output = ctl(rung, "db", "restore", "shop", backup, "--replace")
    assert engines(rung) == {"shop": "embedded"}
    assert psql(url, "UPDATE documents SET n = 1 RETURNING id") == "1"
    last = re.search(r"the last backup of PostgreSQL is (\S+)", output)[1]
    assert "\n2\t" in run("pg_restore", "-at", "documents", "-f-", last)


def the_returned_database_is_backed_up_and_moves_again(rung, url, move, backup):
    rung.ctl("can-lose", "1")
    rung.ctl("backup", "now")
    rung.ctl("backup", "restore", "shop", "--as", "copy")
    rung.ctl(*move)
    for database in (url, rung.ctl("db", "url", "copy").strip()):
        assert psql(database, "SELECT id, n FROM documents") == "1|1"
    psql(url, REFUSE_SESSIONS)
    ctl(rung, "db", "restore", "shop", backup, "--replace", "--without-backup")
    assert engines(rung)["shop"] == "embedded"


def main():
    flags, move = sys.argv[1:], ["db", "move-engine", "shop", "--to", "postgres"]
    with cluster(BIN, nodes=3 if flags else 1) as rung:
        rung.ctl("db", "create", "shop")
        rung.ctl("db", "create", "oracle", "--engine", "postgres")
        url, oracle = (rung.ctl("db", "url", it).strip() for it in ("shop", "oracle"))
        psql(url, CLAUSES + LARGE_ROW)
        psql(oracle, run("pg_dump", "-sOx", url))
        dumped = schema(oracle)
        psql(oracle, "DROP OWNED BY oracle;" + CLAUSES)
        assert_same(schema(oracle), dumped)
        for database, part in ((url, r"\1"), (oracle, r"\2")):
            psql(database, re.sub(r"\[(.*?)\|(.*?)\]", part, DIFFERENCES))
        before, expected = schema(url), schema(oracle)
        rung.ctl("db", "rm", "oracle", "--without-backup")

        too_many_connections_refuse_the_move(rung, move)
        output = ctl(rung, *move, *flags)
        assert "2.7 kB: risky on d\n" in output, output
        if flags:
            rung.ctl("can-lose", "1")
        assert_same(expected, schema(url))
        psql(url, "UPDATE documents SET id = 2")

        backup = Path(re.search(r"the final backup is (\S+\.db)", output)[1])
        if flags:
            rung.ctl("backup", "setup", str(rung.folder / "target"), "--key-out", str(rung.folder / "key"))
        the_final_backup_returns_to_the_embedded_engine(rung, url, backup)
        assert_same(before, schema(url))
        if flags:
            the_returned_database_is_backed_up_and_moves_again(rung, url, move, backup)


if __name__ == "__main__":
    main()
