#!/usr/bin/python3
"""Imports a database under 100 writes a second, without a superuser on the source.

It measures the copy beside `pg_dump | pg_restore`, and the pause of the writes at the switch.
"""

import argparse
import contextlib
import subprocess
import sys
import time
from pathlib import Path

from harness import BIN, cluster, wait_for
from import_source import Source, Writer, query, version

MAX_PAUSE_SECONDS = 3
ROWS_PER_MB = 2900
SCHEMA = """
    CREATE TABLE orders AS SELECT n::int8 AS id, n % 50000 AS customer, now() AS at, repeat(md5(n::text), 8) AS note
    FROM generate_series(1, {}) n;
    ALTER TABLE orders ADD PRIMARY KEY (id); CREATE INDEX ON orders (customer)
"""


def pipe(source: Source) -> float:
    query(source.url("postgres"), "CREATE DATABASE piped")
    began = time.monotonic()
    command = [str(source.programs / "pg_dump"), "-Fc", "-Z0", source.url("shop")]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as dump:
        subprocess.run([source.programs / "pg_restore", "-d", source.url("piped")], stdin=dump.stdout, check=True)
    seconds = time.monotonic() - began
    query(source.url("postgres"), "DROP DATABASE piped")
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mb", type=int, default=1000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--postgres", type=Path, help="the parent of the `bin` of another version, for both sides")
    options = parser.parse_args()
    with (
        version(options.postgres) as programs,
        cluster(BIN, options.nodes) as rung,
        contextlib.closing(Source(programs, rung.folder, f"{rung.network}.2")) as source,
    ):
        source.create("shop", SCHEMA.format(options.mb * ROWS_PER_MB))
        query(source.url("shop"), "VACUUM")
        [(size, release)] = query(source.url("shop"), "SELECT pg_database_size('shop') / 1e6::float8, version()")
        rung.ctl("db", "create", "shop", "--engine", "postgres")
        rung.ctl("scale", "replicas", str(options.nodes - 1))
        copy, writer = rung.ctl("db", "url", "shop").strip(), Writer(source.url("shop", "app"), 100)
        piped, began = pipe(source), time.monotonic()
        rung.ctl("db", "import", "shop", *source.arguments("shop"))
        imported = time.monotonic() - began
        rung.ctl("db", "login", "add", "shop", "reports", "--read-only")
        reader, last = rung.ctl("db", "url", "shop", "--login", "reports").strip(), "SELECT max(id) FROM writes"
        wait_for("the copy to catch up", lambda: query(reader, last)[0][0] + 100 > len(writer.sides[0]), 600)
        writer.add(copy)
        rung.ctl("db", "import", "shop", "--finish")
        pause = writer.check(source.url("shop"), copy)
    print(f"PostgreSQL {release.split()[1]}, {size:.0f} MB, {options.nodes} nodes")
    print(f"pg_dump | pg_restore  {piped:6.1f} s  {size / piped:4.0f} MB/s")
    print(f"ctl db import         {imported:6.1f} s  {size / imported:4.0f} MB/s  ({piped / imported:.2f} of that rate)")
    print(f"writes paused         {pause:6.2f} s  (none of {sum(map(len, writer.sides))} lost)")
    sys.exit(pause > MAX_PAUSE_SECONDS)


if __name__ == "__main__":
    main()
