"""Runs seeded migrations and writes on two shards during backups, archiving and off-site backups.

    PYTHONPATH=scripts/bench python3 tests/sharded_backups.py [ROUNDS]

PostgreSQL executes the same statements. Each restore must have a schema that PostgreSQL had, only rows that existed
under it, and every row that did not change under it.
"""

# test: ci; embedded::sharded_backups_during_migrations 2
# test: long; embedded::sharded_backups_during_many_migrations 15

import itertools
import json
import os
import random
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import UTC, datetime

import psycopg
from harness import BIN, CTL_TIMEOUT_SECONDS, cluster, wait_for

USERS = 40
SCHEMA = f"""
    CREATE TABLE users (id int PRIMARY KEY, a int, b int);
    COMMENT ON TABLE users IS 'shard key: id';
    INSERT INTO users SELECT n, n, -n FROM generate_series(1, {USERS}) n;
    CREATE TABLE rates (id int PRIMARY KEY, rate int);
    COMMENT ON TABLE rates IS 'shard: reference';
    INSERT INTO rates VALUES (1, 0)"""
# It slows the copy of shard 0 enough for a commit to fall between the shards.
PADDING = "CREATE TABLE padding (body text); INSERT INTO padding SELECT repeat('x', 9000) FROM generate_series(1, 500)"
NOTICE = re.compile(r"skipped the commits after (\S+): at the target time, a migration")


def now_ms():
    return time.time_ns() // 1_000_000


def timestamp(ms):
    return f"{datetime.fromtimestamp(ms // 1000, UTC):%Y-%m-%dT%H:%M:%S}.{ms % 1000:03}Z"


def connect(rung, database):
    return psycopg.connect(rung.ctl("db", "url", database).strip(), autocommit=True, prepare_threshold=None)


def contents(db):
    """Returns the columns of each table, and all rows."""
    schema, rows = {}, set()
    for (table,) in db.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public' AND tablename <> 'padding'"):
        result = db.execute(f"SELECT * FROM {table}")
        schema[table] = [(it.name, it.type_code) for it in result.description]
        rows |= {(table, *row) for row in result}
    return schema, rows


class Version:
    """What PostgreSQL contained between two migrations."""

    def __init__(self, migration, schema, rows):
        self.migration, self.schema, self.states = migration, schema, [rows]
        self.since = timestamp(now_ms())

    def allows(self, schema, rows):
        keys = [{row[:2] for row in state} for state in self.states]
        is_complete = set.intersection(*keys) <= {row[:2] for row in rows}
        return schema == self.schema and is_complete and rows <= set.union(*self.states)


class Workload:
    def __init__(self, db, oracle, seed):
        self.db, self.oracle, self.random = db, oracle, random.Random(seed)
        self.numbers = itertools.count(1000)
        self.versions = [Version("the first schema", *contents(oracle))]

    @property
    def version(self):
        return len(self.versions) - 1

    def sharded_table(self):
        table, columns = next(it for it in self.versions[-1].schema.items() if it[0] != "rates")
        return table, [name for name, _ in columns[1:]]

    def write(self, count):
        table, columns = self.sharded_table()
        for value in itertools.islice(self.numbers, count):
            key, column = self.random.randint(1, USERS), self.random.choice(columns)
            upsert = f"INSERT INTO {table} (id, {column}) VALUES ({key}, {value})"
            upsert += f" ON CONFLICT (id) DO UPDATE SET {column} = {value}"
            others = [f"DELETE FROM {table} WHERE id = {key}", f"UPDATE rates SET rate = {value}"]
            self.execute(self.random.choice([upsert, upsert, upsert, *others]))

    def execute(self, write):
        self.db.execute(write)
        self.oracle.execute(write)
        self.versions[-1].states.append(contents(self.oracle)[1])

    def random_migration(self):
        (table, columns), number = self.sharded_table(), next(self.numbers)
        (a, b), alter = self.random.sample(columns, 2), f"ALTER TABLE {table}"
        migrations = {
            f"{alter} RENAME {a} TO c{number}": 3,
            f"{alter} RENAME {a} TO swap; {alter} RENAME {b} TO {a}; {alter} RENAME swap TO {b}": 2,
            f"{alter} ALTER {a} TYPE int USING coalesce({a}, 0) + {number}": 4,
            f"{alter} ALTER {a} TYPE bigint USING coalesce({a}, 0) + {number}": 2,
            f"{alter} DROP {a}; {alter} ADD {a} int DEFAULT {number}": 2,
            f"{alter} ADD c{number} int NOT NULL DEFAULT {number}": 2,
            f"{alter} DROP {a}": len(columns) - 2,
            f"{alter} RENAME TO t{number}": 1,
            f"TRUNCATE {table}": 1,
        }
        return self.random.choices(list(migrations), list(migrations.values()))[0]

    def migrate(self, before_commit=lambda: None):
        """Returns the time at which the migration was acknowledged."""
        migration = self.random_migration()
        with self.db.transaction():
            self.db.execute(migration)
            before_commit()
        acknowledged_ms = now_ms()
        self.oracle.execute(migration)
        self.versions.append(Version(migration, *contents(self.oracle)))
        self.write(6)
        return acknowledged_ms


class Site:
    def __init__(self, rung, workload):
        self.rung, self.workload, self.failures = rung, workload, []
        self.archive = rung.folder / "archive"
        self.archive.mkdir()
        rung.ctl("db", "archive", "shop", "--to", self.archive.as_posix())
        rung.ctl("backup", "setup", f"{rung.folder}/target", "--key-out", f"{rung.folder}/key")
        rung.ctl("backup", "now")
        self.wait_for_archive()

    def wait_for_archive(self):
        # An archive cannot restore a time after its last commit, and this one is on both shards.
        self.workload.execute("UPDATE rates SET rate = rate + 1")
        written_ms = now_ms()

        def is_archived():
            elapsed_ms = now_ms() - written_ms
            archives = [it.get("archive") or {} for it in self.rung.status()["db"] if it["database"] == "shop"]
            return all(it.get("base_ms") and it.get("age_ms") is not None and it["age_ms"] < elapsed_ms for it in archives)

        wait_for("the archive of both shards", is_archived)

    def ctl(self, *arguments):
        command = [self.rung.folder / "ctl", "--data", self.rung.nodes[0].data, *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=CTL_TIMEOUT_SECONDS)

    def check(self, what, result, database, first, last):
        """A restore must have one of these versions, or that of the earlier time that it reports."""
        problem, earlier = result.stderr, NOTICE.search(result.stdout + result.stderr)
        if earlier:
            first, last = sum(it.since < earlier[1] for it in self.workload.versions[1:]), last - 1
        versions = self.workload.versions[first : last + 1]
        if result.returncode == 0:
            with connect(self.rung, database) as db:
                restored = contents(db)
            if any(it.allows(*restored) for it in versions):
                print(f"ok: {what}{' (earlier)' if earlier else ''}", flush=True)
                return
            problem = f"this never existed: {restored}"
        migrations = [it.migration for it in versions]
        print(f"FAILED: {what}, around {migrations}: {problem}", flush=True)
        self.failures.append(what)

    def restore(self, *source):
        return self.ctl("db", "restore", "copy", *source, "--replace", "-o", "json")

    def backup_during_migrations(self, folder):
        first, file, started = self.workload.version, folder / "shop.db", []
        with ThreadPoolExecutor() as pool:

            def start_backup():
                started.append(pool.submit(self.ctl, "db", "backup", "shop", "--to", file))
                while not file.with_suffix(".unfinished").exists() and wait(started, 0.0005).not_done:
                    pass

            self.workload.migrate(start_backup)
            for _ in range(2):
                self.workload.migrate()
        result = started[0].result()
        self.check("backup", result if result.returncode else self.restore(file), "copy", first, self.workload.version)

    def archive_with_a_late_shard(self, folder, late):
        """After a disaster, the shards' archives end at different times."""

        def copy(shard):
            # A file may be renamed during the copy.
            shutil.rmtree(folder / f"shard-{shard}", ignore_errors=True)
            return subprocess.run(["cp", "-r", self.archive / f"shard-{shard}", folder], check=False).returncode == 0

        self.wait_for_archive()
        wait_for("a copy", lambda: copy(late))
        acknowledged_ms, version = self.workload.migrate(), self.workload.version
        self.wait_for_archive()
        wait_for("a copy", lambda: copy(1 - late))
        self.check(f"archive with a late shard {late}", self.restore("--archive", folder), "copy", version, version)
        return acknowledged_ms

    def recovery_around_a_migration(self, acknowledged_ms, name):
        version = self.workload.version
        result = self.restore("--archive", self.archive, "--at", timestamp(acknowledged_ms))
        self.check("archive after a migration", result, "copy", version, version)
        # This is when shard 0 committed the migration. Shard 1 did so a little later.
        inside = timestamp(json.loads(result.stdout)["from_archive"][1])
        result = self.restore("--archive", self.archive, "--at", inside)
        self.check("archive inside a migration", result, "copy", version, version)
        result = self.ctl("backup", "restore", "shop", "--at", inside, "--as", name)
        self.check("off-site backup inside a migration", result, name, version, version)


def main():
    rounds, seed = int(sys.argv[1]) if sys.argv[1:] else 2, int(os.environ.get("RUNG_TEST_SEED", "0"))
    with cluster(BIN) as rung:
        for name, engine in ("shop", "embedded"), ("copy", "embedded"), ("oracle", "postgres"):
            rung.ctl("db", "create", name, "--engine", engine)
        with connect(rung, "shop") as db, connect(rung, "oracle") as oracle:
            oracle.execute(SCHEMA)
            db.execute(f"{SCHEMA}; {PADDING}")
            rung.ctl("shard", "split", "shop")
            site = Site(rung, Workload(db, oracle, seed))
            for number in range(rounds):
                # A database with the same shards is restored without joining them.
                if number == max(rounds // 2, 2):
                    rung.ctl("shard", "split", "copy")
                folder = rung.folder / f"round-{number}"
                folder.mkdir()
                site.backup_during_migrations(folder)
                acknowledged_ms = site.archive_with_a_late_shard(folder, number % 2)
                site.recovery_around_a_migration(acknowledged_ms, f"copy{number}")
    assert not site.failures, f"seed {seed}: {site.failures}"


if __name__ == "__main__":
    main()
