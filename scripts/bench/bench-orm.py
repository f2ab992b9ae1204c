#!/usr/bin/python3
"""Replays the statements in tests/fixtures/orm on the embedded engine and on PostgreSQL.

A statement passes if its median latency is under 2 ms, or at most ten times that on PostgreSQL. Exits with 1 if fewer
than 95% pass, or if a result differs. Only PostgreSQL is analyzed manually. Needs postgresql and python3-psycopg.
"""

import argparse
import json
import os
import statistics
import sys
import time
from pathlib import Path

import psycopg
from db_contenders import Postgres
from harness import BIN, ROOT, cluster, require, wait_for

FIXTURES = ROOT / "tests/fixtures/orm"
POSTGRES_PORT = 15480
# Enough for the embedded engine to switch to a generic plan.
MAX_RUNS, MIN_RUNS, BUDGET_MS = 45, 3, 500


def connect(url: str) -> psycopg.Connection:
    db = psycopg.connect(url, autocommit=True, prepare_threshold=None)
    db.execute("SET TIME ZONE 'UTC'")
    return db


def load(db: psycopg.Connection, rows: int) -> None:
    for part in (FIXTURES / "shop.sql").read_text().replace(":rows", str(rows)).split("\n\n"):
        db.execute(part.encode())


def measure(db: psycopg.Connection, text: str, parameters: list[str]) -> tuple[float, object]:
    """The median milliseconds, and the result. Writes are rolled back."""
    is_write = text.startswith(("INSERT", "UPDATE", "DELETE"))
    times: list[float] = []
    while len(times) < MIN_RUNS or (len(times) < MAX_RUNS and sum(times) < BUDGET_MS):
        if is_write:
            db.execute("BEGIN")
        start = time.perf_counter()
        result = db.pgconn.exec_params(text.encode(), [it.encode() for it in parameters])
        times.append((time.perf_counter() - start) * 1000)
        if result.error_message:
            sys.exit(f"{text}\n{result.error_message.decode()}")
        if is_write:
            db.execute("ROLLBACK")
    rows = [[result.get_value(row, it) for it in range(result.nfields)] for row in range(result.ntuples)]
    return statistics.median(times), (result.command_status, sorted(rows, key=repr))


def compare(embedded: psycopg.Connection, postgres: psycopg.Connection, *, verbose: bool) -> bool:
    verdicts, ratios = [], []
    print("line  verdict   Rung ms  PostgreSQL ms")
    for number, line in enumerate((FIXTURES / "statements.jsonl").read_text().splitlines(), 1):
        orm, text, parameters = json.loads(line)
        (ours, result), (theirs, expected) = (measure(db, text, parameters) for db in (embedded, postgres))
        verdict = "wrong" if result != expected else "ok" if ours < 2 or ours <= 10 * theirs else "slow"
        verdicts.append(verdict)
        ratios.append(ours / theirs)
        if verbose or verdict != "ok":
            print(f"{number:4}  {verdict:7} {ours:9.2f} {theirs:14.2f}  {orm}: ...{text[-150:]} {parameters}")
    passed = verdicts.count("ok")
    print(f"{passed} of {len(verdicts)} pass; the median takes {statistics.median(ratios):.2f} times PostgreSQL's time")
    return passed >= 0.95 * len(verdicts) and "wrong" not in verdicts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--postgres", default=max(Path("/usr/lib/postgresql").glob("*/bin"), default=None))
    parser.add_argument("--rows", type=int, default=500_000, help="orders, and as many items")
    parser.add_argument("--verbose", action="store_true", help="also print the statements that pass")
    options = parser.parse_args()
    require("postgresql")
    # The embedded engine's collation.
    os.environ["LC_ALL"] = "C.UTF-8"
    with cluster(options.bin) as rung:
        rung.ctl("db", "create", "shop", "--engine", "embedded")
        wait_for("the database", lambda: rung.status()["db"][0]["primary"])
        embedded = connect(rung.ctl("db", "url", "shop").strip())
        load(embedded, options.rows)
        server = Postgres(options, rung.folder, POSTGRES_PORT, 1, None)  # type: ignore[no-untyped-call]
        try:
            postgres = connect(f"postgresql://bench@127.0.0.1:{POSTGRES_PORT}/bench")
            load(postgres, options.rows)
            postgres.execute("VACUUM ANALYZE")
            sys.exit(not compare(embedded, postgres, verbose=options.verbose))
        finally:
            server.end()  # type: ignore[no-untyped-call]


if __name__ == "__main__":
    main()
