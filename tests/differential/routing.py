"""Checks where `[db] reads` runs a query, in the cases that random sessions rarely reach.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/differential/routing.py
"""

# test: slice; postgres::differential::routing

import collections
import json
import os
import threading
from pathlib import Path

import psycopg
from harness import cluster, wait_for
from main import deploy, execute

# More than one cycle of the servers' turns.
REPEATS = 10
SLOW = "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b"


def check(rung, urls, is_pooled):
    def counts():
        total = collections.Counter()
        for it in json.loads(rung.ctl("db", "top", "-o", "json")).get("replica_reads", []):
            total.update(it["on_primary"], replica=it["on_replicas"])
        return total

    def expect(reason, step, result):
        """The result is always right. A busy machine can add other reasons."""

        def is_counted():
            before = counts()
            results = [step() for _ in range(REPEATS)]
            assert results == [result] * REPEATS, (reason, results)
            added = counts() - before
            assert reason == "replica" or not added["replica"], (reason, added)
            print(f"expecting {reason}: {dict(added)}")
            return added[reason]

        wait_for(reason, is_counted)

    def query(text, **options):
        def run():
            try:
                return client.execute(text, **options).fetchone()[0]
            except psycopg.Error as error:
                return error.sqlstate

        return run

    def reuse_unnamed():
        client.pgconn.exec_params(b"SELECT pg_backend_pid() + $1", [b"0"])
        client.pgconn.exec_params(b"SELECT 10 * $1", [b"1"])
        return client.pgconn.exec_prepared(b"", [b"2"]).get_value(0, 0)

    def prepare_once():
        client.pgconn.prepare(b"once", b"TABLE typed")
        value = client.pgconn.exec_prepared(b"once", []).get_value(0, 0)
        client.pgconn.exec_(b"DEALLOCATE once")
        return value

    def in_transaction(step):
        def run():
            with client.transaction(force_rollback=True):
                return step(), query("TABLE typed")()

        return run

    def cancel():
        has_ended = threading.Event()

        def repeat():
            while not has_ended.wait(0.2):
                client.cancel()

        thread = threading.Thread(target=repeat)
        thread.start()
        result = query(SLOW)()
        has_ended.set()
        thread.join()
        return result

    execute(urls[1], "CREATE VIEW place AS SELECT false AS v; CREATE TABLE typed AS SELECT 7 AS v")
    client = psycopg.connect(urls[0], autocommit=True)
    expect("replica", query("TABLE place"), False)
    execute(urls[1], "CREATE OR REPLACE VIEW place AS SELECT pg_is_in_recovery() AS v")
    expect("function or relation", query("TABLE place"), False)
    execute(urls[1], "ALTER VIEW place RENAME TO renamed; CREATE SEQUENCE ids; SELECT nextval('ids')")
    expect("function or relation", query("TABLE renamed"), False)
    expect("function or relation", query("TABLE ids"), 1)
    expect("replica", reuse_unnamed, b"20")
    expect("query failed", query("SELECT 1 / 0"), "22012")
    export = "SELECT n, repeat('x', 1000) FROM generate_series(1, 2000) n"
    expect("replica", lambda: sum(row[0] for row in client.execute(export)), 2001000)
    expect("large result", query("SELECT 1, repeat('x', 17000000)"), 1)
    expect("replica", prepare_once, b"7")
    expect("replica", in_transaction(query("TABLE typed")), (7, 7))
    expect("query failed", in_transaction(query("SELECT 1 / 0")), ("22012", "25P02"))
    for _ in range(REPEATS):
        assert in_transaction(query("UPDATE typed SET v = 8 RETURNING v"))() == (8, 8)
        assert in_transaction(cancel)() == ("57014", "25P02")
    expect("replica", query("TABLE typed", prepare=True), 7)
    execute(urls[1], "ALTER TABLE typed ALTER v TYPE real")
    expect("query failed", query("TABLE typed", prepare=True), "0A000")
    assert [cancel() for _ in range(REPEATS)] == ["57014"] * REPEATS
    client = psycopg.connect(urls[0], autocommit=True)
    client.execute("SET statement_timeout = '300ms'")
    expect("replica", query(SLOW), "57014")
    expect("replica", in_transaction(query(SLOW)), ("57014", "25P02"))
    client.execute("RESET ALL; SET default_transaction_isolation = serializable")
    expect("session state", query("SELECT 1"), 1)
    client.execute("RESET ALL; SET LOCAL synchronous_commit = off")
    expect("session state", query("SELECT 1"), 1)
    if not is_pooled:
        hour = query("SELECT extract(hour FROM to_timestamp(0))")
        client = psycopg.connect(urls[0], autocommit=True)
        execute(urls[1], "ALTER DATABASE shop SET TimeZone = 'Asia/Tokyo'")
        expect("session state", hour, 1)
        client = psycopg.connect(urls[0], autocommit=True)
        expect("replica", hour, 9)
    table = rung.ctl("db", "top")
    assert "SERVED BY" in table, table
    print(table)

    # A statement that is parsed again on a new primary must not change its result type either.
    client = psycopg.connect(urls[0], autocommit=True)
    unaffected = psycopg.connect(urls[0], autocommit=True)
    assert query("TABLE typed", prepare=True)() == 7
    unaffected.execute("SELECT 1", prepare=True)
    execute(urls[1], "ALTER TABLE typed ALTER v TYPE int")
    replica = rung.status()["db"][0]["replicas"][0]["node"]
    wait_for("a promotion", lambda: rung.ctl("promote", replica) is not None)
    assert query("TABLE typed", prepare=True)() == ("0A000" if is_pooled else "57P01")
    assert unaffected.execute("SELECT 1", prepare=True).fetchone() == (1,)


if __name__ == "__main__":
    for mode in ["transactions", "pooled-transactions"]:
        with cluster(Path(os.environ.get("RUNG_BIN", "target/debug")), 3) as rung:
            check(rung, deploy(rung, mode), "pooled" in mode)
