"""What happens on the source during and after an import: maintenance, renames and late writes.

    PYTHONPATH=scripts/bench python3 tests/imports/upkeep.py [CASE...] [POSTGRES_PREFIX]
"""

# test: slice; postgres::import_upkeep
# test: long; postgres::import_upkeep_18 /opt/pg18

import contextlib
import sys

import psycopg
from common import Import, error_of, servers
from harness import wait_for
from import_source import query

FOREIGN_KEYS = """
    SELECT conrelid::regclass::text, conname, pg_get_constraintdef(oid), conparentid = 0, obj_description(oid)
    FROM pg_constraint WHERE contype = 'f' ORDER BY 1, 2
"""


def maintenance(rung, source):
    it = Import(rung, source, "maintained", """
        CREATE TABLE hosts (id int PRIMARY KEY); INSERT INTO hosts VALUES (1);
        CREATE TABLE samples (id int PRIMARY KEY, host int REFERENCES hosts ON DELETE CASCADE) PARTITION BY RANGE (id);
        CREATE TABLE early PARTITION OF samples FOR VALUES FROM (0) TO (10) PARTITION BY LIST (id);
        CREATE TABLE earliest PARTITION OF early DEFAULT; CREATE TABLE late PARTITION OF samples DEFAULT;
        COMMENT ON CONSTRAINT samples_host_fkey ON samples IS 'it''s here'; INSERT INTO samples VALUES (1, 1), (11, 1);
        CREATE TABLE plans (id int PRIMARY KEY); INSERT INTO plans VALUES (1); ALTER TABLE plans ADD price int DEFAULT 5""")
    it.run(*it.start)
    reader = it.reader()
    refill = "INSERT INTO hosts VALUES (2); INSERT INTO samples VALUES (2, 2), (12, 2)"
    for sql in "TRUNCATE hosts CASCADE", refill, "TRUNCATE late", "VACUUM FULL", "CLUSTER plans USING plans_pkey":
        query(it.admin, sql)
    with contextlib.closing(psycopg.connect(reader)) as report:
        wait_for("the changes", lambda: query(reader, "TABLE samples") == [(2, 2)])
        report.execute("TABLE hosts")
        it.run("--finish")
    assert query(it.url(), FOREIGN_KEYS) == query(it.admin, FOREIGN_KEYS)
    assert "foreign key" in error_of(it.url(), "INSERT INTO samples VALUES (3, 1)")

    query(it.admin, it.status()["undo"])
    it.run(*it.start, "--replace")
    query(it.admin, "ALTER TABLE plans ALTER price TYPE int USING price * 100")
    it.refuses(["--finish"], "public.plans")
    it.run("--cancel", "--open")
    assert query(it.url(), FOREIGN_KEYS) == query(it.admin, FOREIGN_KEYS)


def renames(rung, source):
    it = Import(rung, source, "renamed")
    it.run(*it.start)
    query(it.admin, "ALTER TABLE writes RENAME TO spare")
    it.wait("problem", "public.spare")
    query(it.admin, "ALTER TABLE spare RENAME TO writes")
    it.refuses(["--finish"], "schema of the source has changed")
    it.run("--cancel")


def enum_hashes(rung, source):
    it = Import(rung, source, "hashed", """
        CREATE TYPE color AS ENUM ('red'); CREATE TABLE by_color (c color PRIMARY KEY) PARTITION BY HASH (c);
        CREATE TABLE by_colors (c color[] PRIMARY KEY) PARTITION BY HASH (c);
        CREATE TABLE listed (c color PRIMARY KEY) PARTITION BY LIST (c)""")
    assert "listed" not in it.refuses(it.start, "hash of an enum", "public.by_color, public.by_colors")


def after_the_switch(rung, source):
    it = Import(rung, source, "switched")
    it.run(*it.start)
    with contextlib.closing(psycopg.connect(it.superuser())) as obstacle:
        obstacle.execute("TABLE information_schema.rung_import_triggers")
        it.begin("--finish")
        it.wait("phase", "opening")
        wait_for("the end of replication", lambda: not query(it.admin, "SELECT FROM pg_replication_slots WHERE active"))
        query(it.admin, "BEGIN READ WRITE; INSERT INTO writes (n) VALUES (1); COMMIT")
    it.refuses(["--finish"], "written after the fence", "pg_drop_replication_slot")
    assert "written after the fence" in it.ctl("doctor", codes=(1,))
    query(it.url(), "INSERT INTO writes (n) VALUES (2)")
    wait_for("the dropped slot", lambda: not error_of(it.admin, it.status()["cleanup"]))
    it.wait("active", "False")
    assert it.status()["problem"] is None

    for options in [], ["--plain"]:
        it.refuses([*it.start, "--replace", *options], "fenced and stale")
    assert query(it.url(), "SELECT n FROM writes") == [(2,)]
    it.ctl("db", "import", "history", *it.start, "--plain")


if __name__ == "__main__":
    cases = [maintenance, renames, enum_hashes, after_the_switch]
    with servers(1) as started:
        for case in [it for it in cases if it.__name__ in sys.argv] or cases:
            case(*started)
            print("ok", case.__name__, flush=True)
