"""`--finish` refuses a copy in which one row differs, and accepts an equal one while the source is written.

    PYTHONPATH=scripts/bench python3 tests/imports/comparison.py [OPTIONS] [POSTGRES_PREFIX]
"""

# test: slice; postgres::import_comparison
# test: long; postgres::import_comparison_18 /opt/pg18

import argparse
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
from common import Import, error_of, servers
from import_source import Writer, query

ROWS_PER_MB = 2900
# The source prints values in its own way, and sorts the keys of `sessions` unlike the copy.
SCHEMA = r"""
    CREATE EXTENSION citext;
    CREATE TABLE orders AS SELECT n AS id, 0 AS n, repeat(md5(n::text), 8) AS note FROM generate_series(1, {rows}) n;
    ALTER TABLE orders ADD PRIMARY KEY (id);
    CREATE TABLE sessions (tenant citext, token text, n int, at timestamptz DEFAULT now(), ttl interval DEFAULT '1 day 2 hours',
        score float8 DEFAULT random(), data bytea DEFAULT '\x00ff', PRIMARY KEY (tenant, token));
    INSERT INTO sessions SELECT 'T' || n % 3, (ARRAY['a', 'B', 'é''\', '_'])[n % 4 + 1] || n, n FROM generate_series(1, 500) n;
    CREATE TABLE counter (id int PRIMARY KEY, n int); INSERT INTO counter VALUES (1, 0), (2, 0);
    CREATE TABLE log AS SELECT n % 100 AS n FROM generate_series(1, {rows} / 10) n; ALTER TABLE log REPLICA IDENTITY FULL;
    CREATE TABLE tally AS SELECT 0 AS n; ALTER TABLE tally REPLICA IDENTITY FULL;
    CREATE TABLE cache (id int PRIMARY KEY, n int);
    GRANT ALL ON ALL TABLES IN SCHEMA public TO app;
    RESET ROLE; ALTER ROLE mover SET TimeZone = 'Asia/Tokyo'; ALTER ROLE mover SET DateStyle = German;
    ALTER ROLE mover SET IntervalStyle = iso_8601; ALTER ROLE mover SET bytea_output = escape
"""
# They spare the rows that the test damages.
WRITES = [
    "UPDATE orders SET n = n + 1 WHERE id = {even}",
    "DELETE FROM orders WHERE id = {even}",
    "INSERT INTO orders VALUES ({even}, 0, '') ON CONFLICT DO NOTHING",
    "UPDATE sessions SET at = now() WHERE n = {even} % 500",
    "INSERT INTO log VALUES (-1)",
    "INSERT INTO cache VALUES ({even}, 0) ON CONFLICT DO NOTHING",
]
HOT_WRITES = "UPDATE counter SET n = n + 1 WHERE id = 1; UPDATE tally SET n = n + 1"
TABLES = ["orders", "sessions", "counter", "log", "tally", "cache"]


def write(url, options, seed, stopped):
    generator = random.Random(seed)
    while not stopped:
        try:
            with psycopg.connect(url, autocommit=True) as connection:
                while not stopped:
                    statement = "TRUNCATE cache" if generator.random() < 0.02 else generator.choice(WRITES)
                    even = 2 * generator.randrange(options.mb * ROWS_PER_MB // 2)
                    connection.execute(f"{statement.format(even=even)}; {HOT_WRITES}")
                    time.sleep(1 / options.rate - time.monotonic() % (1 / options.rate))
        except psycopg.OperationalError:
            time.sleep(0.05)
        except psycopg.errors.ReadOnlySqlTransaction:
            pass


def damages(generator, rows):
    """A table, a statement that damages one row of the copy, and one that repairs it."""
    odd = 2 * generator.randrange(rows // 2) + 1
    for table, row, other in (
        ("orders", f"id = {odd}", "id = -id"),
        ("sessions", f"n = {odd % 500}", "token = upper(token) || 'x'"),
        ("log", f"ctid = (SELECT min(ctid) FROM log WHERE n = {odd % 100})", "n = n"),
    ):
        save = f"CREATE TEMP TABLE saved AS SELECT * FROM {table} WHERE {row}"
        yield table, f"UPDATE {table} SET n = -7 - n WHERE {row}", f"UPDATE {table} SET n = -7 - n WHERE n <= -7"
        yield table, f"{save}; DELETE FROM {table} WHERE {row}", f"INSERT INTO {table} TABLE saved"
        added = f"{save}; UPDATE saved SET {other}; UPDATE saved SET n = -7; INSERT INTO {table} TABLE saved"
        yield table, added, f"DELETE FROM {table} WHERE n = -7"


def refusals(it, generator, rows):
    for table, damage, repair in damages(generator, rows):
        with psycopg.connect(it.superuser(), autocommit=True) as copy, psycopg.connect(it.app, autocommit=True) as client:
            copy.execute(damage)
            it.refuses(["--finish"], "the copy differs", f"public.{table}")
            # Only the fence can settle a table without a key while it is written.
            if table != "log":
                client.execute("SELECT 'the source was not fenced'")
            copy.execute(repair)
        print("refused after", damage, flush=True)

    # The subscription skips the updates of a missing row, and the source never leaves this one alone.
    query(it.superuser(), "DELETE FROM counter WHERE id = 1")
    it.refuses(["--finish"], "the copy differs", "public.counter", "id = '1'")
    assert not error_of(it.app)
    query(it.superuser(), "INSERT INTO counter VALUES (1, 0)")


def contents(url):
    digest = "SELECT count(*), sum(hashtext(t::text)) FROM {} t"
    url = psycopg.conninfo.make_conninfo(url, options="-c TimeZone=UTC -c DateStyle=ISO -c IntervalStyle=postgres -c bytea_output=hex")
    return [query(url, digest.format(table)) for table in TABLES]


def check(rung, source, options):
    seed, rows = int(os.environ.get("RUNG_TEST_SEED", "0")), options.mb * ROWS_PER_MB
    it, stopped = Import(rung, source, "shop", SCHEMA.format(rows=rows)), []
    query(it.admin, "VACUUM ANALYZE")
    it.ctl("db", "create", "shop", "--engine", "postgres", "--locale", "en-US")
    it.ctl("scale", "replicas", str(options.nodes - 1))
    with ThreadPoolExecutor() as pool:
        try:
            it.run(*it.start)
            load = pool.submit(write, it.app, options, seed, stopped)
            if not options.equal_only:
                refusals(it, random.Random(seed), rows)
            writer, began = Writer(it.app, 20), time.monotonic()
            writer.add(it.url())
            writer.wait(0)
            it.run("--finish")
            took, pause = time.monotonic() - began, writer.check(it.admin, it.url())
        finally:
            stopped.append(True)
    load.result()
    assert contents(it.admin) == contents(it.superuser())
    [(size,)] = query(it.admin, "SELECT pg_database_size('shop') / 1e6")
    print(f"{size:.0f} MB, {options.rate} writes a second: the finish took {took:.1f} s, and writes paused for {pause:.2f} s")
    assert options.max_pause is None or pause < options.max_pause


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mb", type=int, default=10)
    parser.add_argument("--rate", type=int, default=100, help="transactions a second on the source")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--max-pause", type=float)
    parser.add_argument("--equal-only", action="store_true", help="skip the ten finishes that must be refused")
    parser.add_argument("postgres", nargs="?")
    arguments = parser.parse_args()
    with servers(arguments.nodes) as started:
        check(*started, arguments)
