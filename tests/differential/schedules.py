"""Runs seeded schedules of concurrent transactions on the embedded engine, and checks them against PostgreSQL.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/differential/schedules.py

The engine may wait longer than PostgreSQL, or abort a transaction with a retryable error. At READ
COMMITTED, it may not abort a schedule of keyed statements that PostgreSQL completes. All other results,
and the final rows, must be those of some execution on PostgreSQL.
"""

# test: slice; embedded::schedules::short --schedules 300
# test: long, slow; embedded::schedules::all --schedules 10000
# test: long; embedded::schedules::checker --schedules 1000 --postgres

import argparse
import collections
import contextlib
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import cluster, wait_for
from main import execute, plain_server
from schedule_checker import has_abort, judge
from schedule_client import Database, Failure, HangError, Oracle
from schedule_generator import INITIAL_ROWS, NODES, SCHEMA, generate

# After this long, the next statement is sent although the previous one has not returned.
BLOCKED_SECONDS, BLOCKED_SECONDS_IN_RERUNS = 0.06, 0.25


def timeline(schedule, history, rows):
    lines = []
    for index, event in history.items():
        step = schedule.steps[index]
        name, sql = f"T{step.transaction + 1}", step.sql + (" (in a savepoint)" if step.has_savepoint else "")
        result = f"{event.result}: {event.result.message}" if isinstance(event.result, Failure) else event.result
        if not event.result or any(event.sent < it.sent < event.returned for it in history.values()):
            lines += [(event.sent, f"{name} {sql}  -> waits"), (event.returned, f"{name} ...  -> {result}")]
        else:
            lines.append((event.sent, f"{name} {sql}  -> {result}"))
    return "".join(f"    {line}\n" for _, line in sorted(lines)) + f"    final rows: {rows}"


class Lane:
    """A database on each system. Lanes run concurrently, and share no lock."""

    def __init__(self, urls, oracle_url, is_strict):
        self.engine, self.oracle, self.is_strict = Database(urls), Oracle([oracle_url]), is_strict

    def check(self, schedule, seconds):
        """Returns the verdict, and for a violation the engine's timeline."""
        try:
            rows = self.engine.run(schedule, seconds)
        except HangError as error:
            raise HangError(f"{error}:\n{timeline(schedule, self.engine.history, 'unknown')}") from None
        verdict = judge(self.oracle, schedule, self.engine.history, rows)
        is_strict = self.is_strict and not any(map(schedule.has_snapshot, schedule.steps))
        if verdict == "legal" or verdict == "reordered" and not is_strict:
            return verdict, None
        return verdict, timeline(schedule, self.engine.history, rows)

    def report(self, schedule, verdict, observed):
        """Removes statements for as long as the violation remains, and describes it."""
        candidates = schedule.smaller()
        while smaller := next(candidates, None):
            try:
                new_verdict, new_timeline = self.check(smaller, BLOCKED_SECONDS_IN_RERUNS)
            except Exception as error:
                error.add_note(f"while shrinking this failure: {verdict}\n{observed}")
                raise
            if new_verdict == verdict:
                schedule, observed, candidates = smaller, new_timeline, smaller.smaller()
        lines = [verdict]
        for number in sorted({step.transaction for step in schedule.steps}):
            level, node, has_parameters = schedule.transactions[number]
            lines.append(f"  T{number + 1}: {level or 'autocommit'}, n{node + 1}" + ", parameters" * has_parameters)
        rows = self.oracle.run(schedule, None)
        return "\n".join([*lines, "  Rung:", observed, "  PostgreSQL:", timeline(schedule, self.oracle.history, rows)])


def run(options, lanes):
    numbers = iter(options.only or range(options.schedules))
    seconds = BLOCKED_SECONDS_IN_RERUNS if options.only else BLOCKED_SECONDS
    counts, lock, stop = collections.Counter(failed=0), threading.Lock(), threading.Event()

    def work(lane):
        while not stop.is_set() and (number := next(numbers, None)) is not None:
            schedule, rerun = generate(options.seed, number), f"--seed {options.seed} --only {number}"
            try:
                verdict, observed = lane.check(schedule, seconds)
                with lock:
                    counts.update(schedules=1, failed=bool(observed), aborted=int(has_abort(lane.engine.history)))
                    counts[verdict] += 1
                    is_reported = observed and counts["failed"] <= options.failures
                    if counts["failed"] >= options.failures:
                        stop.set()
                if is_reported:
                    print(f"\n{rerun}: {lane.report(schedule, verdict, observed)}\n", end="", flush=True)
            except Exception as error:
                stop.set()
                error.add_note(f"rerun with {rerun}")
                raise

    start = time.monotonic()
    with ThreadPoolExecutor(len(lanes)) as pool:
        try:
            list(pool.map(work, lanes))
        finally:
            stop.set()
    print(f"\nseed {options.seed}, {time.monotonic() - start:.0f} s: {dict(counts)}")
    if counts["failed"]:
        sys.exit(f"Each schedule starts with:{SCHEMA};\n{INITIAL_ROWS};")


def embedded_databases(rung, names):
    """Returns the URL of each new database on each node."""
    for name in names:
        rung.ctl("db", "create", name)

    def has_replicas():
        return [sum(it["votes"] for it in db["replicas"]) for db in rung.status()["db"]] == [NODES - 1] * len(names)

    wait_for("replicas", has_replicas)
    return [[node.ctl("db", "url", name).strip() for node in rung.nodes] for name in names]


def postgres_schemas(stack, names):
    """Starts a server, and returns a URL for each new schema."""
    url, _ = stack.enter_context(plain_server("--deadlock_timeout=5ms", f"--max_connections={4 * len(names) + 10}"))
    execute(url, *(f"CREATE SCHEMA {name}" for name in names))
    return [f"{url}&options=--search_path%3D{name}" for name in names]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--schedules", type=int, default=300)
    parser.add_argument("--seed", type=int, default=os.environ.get("RUNG_TEST_SEED", "0"))
    parser.add_argument("--only", type=int, nargs="+", metavar="NUMBER", help="run only these schedules")
    parser.add_argument("--failures", type=int, default=1, help="stop after this many")
    parser.add_argument("--lanes", type=int, default=8, help="run this many schedules at once")
    parser.add_argument("--strict", action="store_true", help="at READ COMMITTED, require each wait of PostgreSQL")
    parser.add_argument("--postgres", action="store_true", help="test the checker, with PostgreSQL as the engine")
    options = parser.parse_args()
    names = [f"lane{it}" for it in range(min(options.lanes, len(options.only or range(options.schedules))))]
    with contextlib.ExitStack() as stack:
        if options.postgres:
            engines = [[url] for url in postgres_schemas(stack, names)]
        else:
            rung = stack.enter_context(cluster(Path(os.environ.get("RUNG_BIN", "target/debug")), NODES))
            engines = embedded_databases(rung, names)
        oracles = postgres_schemas(stack, names)
        run(options, [Lane(*it, options.strict) for it in zip(engines, oracles, strict=True)])


if __name__ == "__main__":
    main()
