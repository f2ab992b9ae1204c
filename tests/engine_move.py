"""Moves a database to PostgreSQL while clients write, and compares the result with plain SQLite.

    PYTHONPATH=scripts/bench python3 tests/engine_move.py [--mib 1024] [--max-wait 3] [FAULT...]

Each fault disturbs one attempt. The last attempt must succeed, and its final backup must have
exactly the transactions that the embedded engine committed.
"""

# test: slice; postgres::engine_move cancel kill-pause
# test: long; postgres::engine_move_faults --mib 64 migrate kill-copy kill-indexes kill-verify kill-catch-up kill-switch

import argparse
import contextlib
import json
import os
import random
import re
import sqlite3
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
from harness import BIN, cluster, wait_for

CLIENTS = 4
ROWS_PER_MIB = 1024
SCHEMA = """
    CREATE TABLE done (client int, number int, PRIMARY KEY (client, number));
    CREATE TABLE parent (id int PRIMARY KEY, label text UNIQUE);
    CREATE TABLE child (name text PRIMARY KEY, note text,
        parent int REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE keyless (parent int REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE, n int);
    CREATE VIEW everything AS SELECT * FROM keyless;
    CREATE TABLE bulk (id int PRIMARY KEY, n int, body text);
    CREATE INDEX by_n ON bulk (n)
"""
QUERIES = [f"SELECT * FROM {it}" for it in ("done", "parent", "child", "keyless", "everything")]
QUERIES.append("SELECT id, n FROM bulk")
# The engines assign different OIDs to these names.
NAMES = """
    CREATE TABLE names (class regclass PRIMARY KEY, type regtype, schema regnamespace);
    INSERT INTO names VALUES ('child'::regclass, 'int8'::regtype, 'public'::regnamespace)
"""
# The output of ctl at which each fault strikes. A phase that is too short to be shown falls to the next.
LAST = "pause new transactions"
FAULTS = {
    "cancel": "copy and verify",
    "migrate": f"copying|copied|building|verifying|catching|{LAST}",
    "kill-copy": f"copying|copied|building|verifying|catching|{LAST}",
    "kill-indexes": f"building|verifying|catching|{LAST}",
    "kill-verify": f"verifying|catching|{LAST}",
    "kill-catch-up": f"catching|{LAST}",
    "kill-pause": LAST,
    "kill-switch": "switch to PostgreSQL",
}


def transaction(chance, client, number, rows):
    """Each client has its own keys, so the order between clients does not matter."""
    one, other = (chance.randrange(12) * CLIENTS + client for _ in range(2))
    row = chance.randrange(rows // CLIENTS) * CLIENTS + client
    choices = [
        [f"INSERT INTO parent VALUES ({one}, NULL) ON CONFLICT DO NOTHING"],
        [f"INSERT INTO parent VALUES ({other}, NULL) ON CONFLICT DO NOTHING"],
        [f"DELETE FROM parent WHERE id = {one}"],
        [f"DELETE FROM parent WHERE id = {other}", f"UPDATE parent SET id = {other} WHERE id = {one}"],
        [
            f"UPDATE parent SET label = NULL WHERE label = 'best {client}'",
            f"UPDATE parent SET label = 'best {client}' WHERE id = {one}",
        ],
        [f"INSERT INTO child SELECT 'it''s\n\n\\.\t:x {client} {number}', '', id FROM parent WHERE id = {one}"],
        [f"UPDATE child SET note = note || 'é' WHERE parent = {one}"],
        [f"INSERT INTO keyless SELECT id, 0 FROM parent WHERE id = {one}"] * 2,
        [f"UPDATE keyless SET n = n + 1 WHERE parent = {one}"],
        [f"UPDATE bulk SET n = n + 1 WHERE id = {row}"],
        [f"DELETE FROM bulk WHERE id = {row}"],
    ]
    statements = [it for choice in chance.sample(choices, 3) for it in choice]
    return [f"INSERT INTO done VALUES ({client}, {number})", *statements]


class Client:
    def __init__(self, number, urls, rows):
        self.number, self.urls, self.rows = number, urls, rows
        self.committed, self.waits, self.errors = [], [], []
        self.on_embedded = self.on_postgres = 0
        self.db, self.node = None, number

    def commit(self, statements):
        """Repeats a transaction until its row in `done` proves the commit."""
        deadline = time.monotonic() + 120
        while time.monotonic() < deadline:
            try:
                if not self.db or self.db.closed:
                    self.node += 1
                    self.db = psycopg.connect(self.urls[self.node % len(self.urls)], autocommit=True)
                    self.is_embedded = "Rung" in self.db.execute("SELECT version()").fetchone()[0]
                with self.db.transaction():
                    for statement in statements:
                        self.db.execute(statement)
            except psycopg.errors.UniqueViolation as error:
                assert error.diag.constraint_name == "done_pkey", error
                return
            except psycopg.OperationalError as error:
                self.errors.append(error.sqlstate)
                time.sleep(0.02)
            else:
                if self.is_embedded:
                    self.on_embedded = len(self.committed) + 1
                else:
                    self.on_postgres += 1
                return
        raise TimeoutError(self.errors[-5:])

    def run(self, stop):
        chance = random.Random(f"{os.environ.get('RUNG_TEST_SEED')} {self.number}")
        while not stop.wait(0.2):
            began = time.monotonic()
            statements = transaction(chance, self.number, len(self.committed), self.rows)
            self.commit(statements)
            self.committed.append(statements)
            self.waits.append(time.monotonic() - began)


def compare(db, transactions, rows):
    oracle = sqlite3.connect(":memory:")
    oracle.executescript(f"PRAGMA foreign_keys = on; {SCHEMA}")
    oracle.executemany("INSERT INTO bulk VALUES (?, ?, '')", ((it, it) for it in range(rows)))
    for statements in transactions:
        for statement in statements:
            oracle.execute(statement)
    for query in QUERIES:
        actual, expected = (sorted(it.execute(query).fetchall()) for it in (db, oracle))
        assert actual == expected, (query, list(set(actual) ^ set(expected))[:10])


def attempt(rung, fault):
    """Returns the finished operation."""
    first, second = rung.nodes[:2]
    command = [rung.folder / "ctl", "--data", first.data, "db", "move-engine", "shop", "--to", "postgres"]
    began, operation = time.monotonic(), None
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as ctl:
        for line in ctl.stdout:
            print(f"{time.monotonic() - began:6.1f} {line}", end="", flush=True)
            if found := re.match(r"operation (\d+): move", line):
                operation = found[1]
            if fault and re.search(FAULTS[fault], line):
                ctl.kill()
                break
        else:
            assert not fault and ctl.wait() == 0
    if fault == "cancel":
        second.ctl("op", "cancel", operation)
    elif fault == "migrate":
        with psycopg.connect(second.ctl("db", "url", "shop").strip()) as db:
            db.execute("CREATE TABLE late (n int)")
    elif fault:
        first.kill()

    def show():
        command = [rung.folder / "ctl", "--data", second.data, "op", "show", operation, "-o", "json"]
        return json.loads(subprocess.run(command, capture_output=True, check=False).stdout or "{}")

    wait_for("the end of the operation", lambda: show().get("finished_ms"), 600)
    result = show()
    if first.process.poll() is not None:
        first.start()
        wait_for("the replicas", lambda: rung.ctl("can-lose", "1"), 600)
    return result


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("faults", nargs="*", help=", ".join(FAULTS))
    parser.add_argument("--mib", type=int, default=4)
    parser.add_argument("--max-wait", type=float, default=120, help="for one transaction, in seconds")
    options = parser.parse_args()
    rows, stop = options.mib * ROWS_PER_MIB, threading.Event()
    with cluster(BIN, nodes=3) as rung, ThreadPoolExecutor(CLIENTS) as pool, contextlib.ExitStack() as cleanup:
        cleanup.callback(stop.set)
        rung.ctl("db", "create", "shop")
        rung.ctl("scale", "replicas", "2")
        urls = [node.ctl("db", "url", "shop").strip() for node in rung.nodes]
        with psycopg.connect(urls[0], autocommit=True) as db:
            db.execute(SCHEMA)
            db.execute(NAMES)
            for at in range(0, rows, 4 * ROWS_PER_MIB):
                last = min(at + 4 * ROWS_PER_MIB, rows) - 1
                db.execute(f"INSERT INTO bulk SELECT n, n, repeat(md5(n::text), 31) FROM generate_series({at}, {last}) n")
        wait_for("the replicas", lambda: rung.ctl("can-lose", "1"))
        clients = [Client(number, urls, rows) for number in range(CLIENTS)]
        tasks = [pool.submit(client.run, stop) for client in clients]
        longest = 0
        for fault in [*options.faults, None]:
            result = attempt(rung, fault)
            for client, task in zip(clients, tasks):
                count = len(client.waits) + 3
                wait_for("more commits", lambda c=client, t=task, n=count: t.done() and t.result() or len(c.waits) > n)
            wait = max(max(client.waits) for client in clients)
            errors = {it for client in clients for it in client.errors}
            print(f"{fault or 'no fault'}: {result['state']}; longest wait {wait:.2f} s; {errors}; {result.get('failure')}")
            longest = max(longest, wait)
            for client in clients:
                client.waits, client.errors = [], []
            if result["state"] == "done":
                break
            assert result["result"] == "rolled back" and not any(it.on_postgres for it in clients)
            assert [it["database"] for it in rung.status()["db"]] == ["shop"]
        stop.set()
        for task in tasks:
            task.result()
        assert all(it.on_embedded and it.on_postgres for it in clients)
        with psycopg.connect(urls[1]) as db:
            compare(db, [it for client in clients for it in client.committed], rows)
            assert db.execute("TABLE names").fetchall() == [("child", "bigint", "public")]
            assert db.execute("SELECT has_parameter_privilege('session_replication_role', 'SET')").fetchone() == (False,)
            assert db.execute("SELECT count(*) FROM pg_stats WHERE tablename = 'bulk'").fetchone() == (3,)
        [path] = re.findall(r"the final backup is (\S+)", " ".join(it["note"] for it in result["steps"]))
        rung.ctl("db", "restore", "back", path, "--replace")
        with psycopg.connect(rung.ctl("db", "url", "back").strip()) as db:
            counts = dict(db.execute("SELECT client, count(*) FROM done GROUP BY 1"))
            assert all(it.on_embedded <= counts[it.number] <= len(it.committed) - it.on_postgres for it in clients)
            compare(db, [it for client in clients for it in client.committed[: counts[client.number]]], rows)
        print(f"{sum(len(it.committed) for it in clients)} transactions are intact")
        assert longest <= options.max_wait


if __name__ == "__main__":
    main()
