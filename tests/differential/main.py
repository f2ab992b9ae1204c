"""Sends the same seeded sessions to a plain PostgreSQL server and to Rung, and compares results.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/differential/main.py pooled
"""

# test: slice; postgres::differential::short pooled-transactions --statements 1500
# test: long; postgres::differential::pooled pooled
# test: long; postgres::differential::replicas replicas
# test: long; postgres::differential::pooled_replicas pooled-replicas
# test: long; postgres::differential::transactions transactions
# test: long; postgres::differential::pooled_transactions pooled-transactions
# test: citus; postgres::differential::sharded sharded

import argparse
import collections
import contextlib
import json
import logging
import os
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg
from drivers import DRIVERS, Failure, PsycopgAutocommit, Step
from harness import cluster, wait_for
from workload import (
    CONTENTS,
    ROW_SECURITY,
    SCHEMA,
    SHARDING,
    STATEFUL_CODE,
    Workload,
)

POOLED, REPLICAS = 'pool = "transaction"\npool_size = 2\n', 'reads = "replicas"\n'
MODES = {"pooled": POOLED, "replicas": REPLICAS, "pooled-replicas": POOLED + REPLICAS, "sharded": ""}
TRANSACTIONS = 'reads = "replicas-in-transactions"\n'
MODES |= {"transactions": TRANSACTIONS, "pooled-transactions": POOLED + TRANSACTIONS}
MANIFEST = """name = "shop"
[cron.idle]
schedule = "@yearly"
command = "true"
[db]
engine = "postgres"
"""
ZONE = "ALTER DATABASE shop SET TimeZone = 'Europe/Oslo'"
DISTRIBUTE = "CREATE EXTENSION citus; SELECT create_distributed_table('items', 't')"
REPLICA_READS = """SELECT coalesce(sum(calls), 0) FROM pg_stat_statements
    WHERE pg_is_in_recovery() AND query ~ 'FROM (items|shapes|notes|totals)'"""
SCENARIO_TIMEOUT_SECONDS = 120
NOBODY = 65534


def execute(url, *statements):
    with psycopg.connect(url, autocommit=True) as connection:
        return [connection.execute(statement) for statement in statements][-1]


@contextlib.contextmanager
def plain_server(*options, port=None):
    """Yields the URLs of the owner of a new database and of the superuser.

    With `port`, the server also listens on loopback, for drivers without Unix sockets.
    """
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    with tempfile.TemporaryDirectory(prefix="rung-postgres-") as folder:
        prefix = ["setpriv", "--pdeathsig", "KILL"]
        if os.geteuid() == 0:
            os.chown(folder, NOBODY, NOBODY)
            prefix += [f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        init = [programs / "initdb", "-N", "-Atrust", "-Uadmin", "--locale=C.UTF-8", "data"]
        subprocess.check_output(prefix + init, cwd=folder)
        start = [programs / "postgres", "-Ddata", "-F", "-h", "", "-k", folder, *options]
        start.append(f"--citus.local_hostname={folder}")
        if port:
            start += ["-h127.0.0.1", f"-p{port}"]
        port = port or 5432
        with subprocess.Popen(prefix + start, cwd=folder, stderr=subprocess.DEVNULL) as server:
            try:
                is_ready = ["pg_isready", "-qh", folder, f"-p{port}"]
                wait_for("PostgreSQL", lambda: not subprocess.call(is_ready))
                create = ["CREATE USER shop", "CREATE DATABASE shop OWNER shop"]
                execute(f"host={folder} port={port} user=admin dbname=postgres", *create)
                yield [f"postgres:///shop?host={folder}&port={port}&user={it}" for it in ("shop", "admin")]
            finally:
                server.send_signal(signal.SIGQUIT)


class Session:
    """A connection to each system. `citus` is a connection to plain Citus, in the sharded mode."""

    def __init__(self, driver, urls, citus, counts):
        self.driver, self.urls, self.citus, self.counts = driver, urls, citus, counts
        self.connect()

    def connect(self):
        self.oracle, self.rung = map(self.driver, self.urls)
        self.history = collections.deque(maxlen=12)

    def reconnect(self):
        # A server releases the locks of a closed connection asynchronously.
        self.run(Step("SELECT pg_advisory_unlock_all()"))
        self.oracle.close()
        self.rung.close()
        self.connect()

    def commit(self):
        if not self.driver.autocommit:
            self.run(Step("COMMIT"))

    def is_refused_by_citus(self, step, result):
        if not (self.citus and isinstance(result, Failure) and result.code in ("0A000", "XX000")):
            return False
        return [self.citus.run(it) for it in (Step("BEGIN"), step, Step("ROLLBACK"))][1] == result

    def run(self, step):
        self.counts["statements"] += 1
        label = f"{self.counts['statements']} {self.driver.__name__} {tuple(step)}"
        logging.getLogger(__name__).info("session %x: %s", id(self), label)
        self.history.append(label)
        actual = self.rung.run(step)
        if self.is_refused_by_citus(step, actual):
            self.counts["refused by Citus"] += 1
            # An open transaction must abort on both sides.
            self.oracle.run(Step("SELECT 1 / 0"))
            return
        expected = self.oracle.run(step)
        self.counts["errors"] += isinstance(expected, Failure)
        if actual != expected:
            self.counts["differences"] += 1
            print(*self.history, f"PostgreSQL: {expected}", f"Rung:       {actual}\n", sep="\n")
            self.history.clear()


def deploy(rung, mode):
    """Returns the database's URL on each node."""
    app = rung.folder / "app"
    app.mkdir()
    (app / "rung.toml").write_text(MANIFEST + MODES[mode])
    rung.ctl("deploy", str(app))
    wait_for("replicas", lambda: sum(it["votes"] for it in rung.status()["db"][0]["replicas"]) == 2)
    urls = [node.ctl("db", "url", "shop").strip() for node in rung.nodes]
    # With other startup parameters, no client inherits this session, which predates the setting.
    setup = psycopg.conninfo.make_conninfo(urls[0], options="-c jit=off")
    execute(setup, ZONE, SCHEMA + STATEFUL_CODE)
    if mode == "sharded":
        rung.ctl("shard", "enable", "shop")
        execute(setup, "ALTER DATABASE shop SET citus.shard_count = 4")
        for command in [*SHARDING, "split shop"]:
            rung.ctl("shard", *command.split())
    execute(setup, *ROW_SECURITY)
    return urls


def compare(options, rung, urls, stack):
    counts, citus = collections.Counter(differences=0), None
    oracle, _ = stack.enter_context(plain_server())
    execute(oracle, ZONE, SCHEMA + STATEFUL_CODE, *ROW_SECURITY)
    if options.mode == "sharded":
        _, admin = stack.enter_context(plain_server("--shared_preload_libraries=citus"))
        # Without rows, no duplicate key can precede the refusal of a later statement.
        execute(admin, SCHEMA, "TRUNCATE items", DISTRIBUTE)
        citus = PsycopgAutocommit(admin)
    sessions = [Session(driver, (oracle, url), citus, counts) for url in urls for driver in DRIVERS]
    workload = Workload(options.seed, sessions, options.mode)
    if options.mode == "sharded":
        workload.call_new_definition()

    while counts["statements"] < options.statements and counts["differences"] < options.differences:
        signal.alarm(SCENARIO_TIMEOUT_SECONDS)
        workload.run_scenario()
    sessions[0].reconnect()
    for query in CONTENTS:
        sessions[0].run(Step(query))
    if "reads" in MODES[options.mode]:
        print(*json.loads(rung.ctl("db", "top", "-o", "json"))["replica_reads"], sep="\n")
        for sockets in rung.folder.glob("n*/pg/*/run"):
            result = execute(f"host={sockets} user=rung_node dbname=postgres", REPLICA_READS)
            counts["table reads on replicas"] += int(result.fetchone()[0])
    print(f"{options.mode}, seed {options.seed}: {dict(counts)}")
    assert not counts["differences"], "results differ"
    assert counts["errors"] < counts["statements"] / 3, "too few statements succeeded"
    assert counts.get("table reads on replicas") != 0, "the replicas served no reads"


def time_out(*_):
    raise TimeoutError("a statement hangs; --verbose shows which")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=MODES)
    parser.add_argument("--statements", type=int, default=20_000)
    parser.add_argument("--seed", type=int, default=os.environ.get("RUNG_TEST_SEED", "0"))
    parser.add_argument("--differences", type=int, default=1, help="stop after this many")
    parser.add_argument("--verbose", action="store_true", help="log every statement")
    options = parser.parse_args()
    logging.basicConfig(level="INFO" if options.verbose else "ERROR", format="%(message)s")
    logging.getLogger("psycopg").setLevel("ERROR")
    signal.signal(signal.SIGALRM, time_out)
    with contextlib.ExitStack() as stack:
        rung = stack.enter_context(cluster(Path(os.environ.get("RUNG_BIN", "target/debug")), 3))
        stack.callback(signal.alarm, 0)
        compare(options, rung, deploy(rung, options.mode), stack)


if __name__ == "__main__":
    main()
