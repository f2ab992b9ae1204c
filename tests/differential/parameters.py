"""Binds the values of pgjdbc, psycopg and node-postgres to a column of each type, on the embedded
engine and on PostgreSQL, and compares the results.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/differential/parameters.py
"""

# test: long; embedded::parameters

import datetime as dt
import enum
import ipaddress
import itertools
import os
import re
import socket
import subprocess
import uuid
from decimal import Decimal
from pathlib import Path
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo

import psycopg
from harness import ROOT, cluster
from main import execute, plain_server
from psycopg.types.json import Json, Jsonb
from psycopg.types.range import Range

HERE = Path(__file__).resolve().parent
TYPES = [
    *["bool", "int2", "int4", "int8", "float4", "float8", "numeric", "numeric(6,2)"],
    *["text", "varchar(40)", "char(4)", "bytea", "uuid", "json", "jsonb"],
    *["date", "time", "timestamp", "timestamptz", "interval"],
    *["int8[]", "text[]", "numeric[]", "uuid[]", "timestamptz[]", "bytea[]", "jsonb[]"],
]
COLUMNS = {re.sub(r"\W+", "_", f"c_{it}"): it for it in TYPES}
TABLE = f"CREATE TABLE t ({', '.join(f'{name} {it}' for name, it in COLUMNS.items())})"
VALUES = [
    *[None, True, -7, 70_000, 2**63 - 1, 10**30, 2.5, 1e-7, float("inf"), float("nan")],
    *[Decimal("-12.50"), Decimal("1E+3"), Decimal("0E-8"), "", "12", "it's é", b"\0'\\\xff"],
    *[dt.date(2024, 2, 29), dt.date.min, dt.time.max, dt.time(1, 2, tzinfo=dt.UTC)],
    *[dt.datetime.max, dt.datetime(1800, 1, 2, tzinfo=ZoneInfo("Europe/Oslo"))],
    *[dt.timedelta(days=400, microseconds=1), dt.timedelta(seconds=-1.5), uuid.UUID(int=1)],
    *[Json({"a": "é"}), Jsonb([1.0, None]), enum.Enum("Color", "RED").RED],
    *[[], [None], [1, None], [[1], [2**40]], ['a,"b', "NULL"], [Decimal("1.50")], [0.1], [b"\0"]],
    *[[uuid.UUID(int=1)], [dt.datetime(2024, 1, 2, tzinfo=dt.UTC)], [Jsonb({"a": 1})]],
    *[ipaddress.ip_address("10.0.0.1"), Range(1, 5)],
]
# Names where the statement expects an OID.
NAMES = [
    ("numbers", "SELECT nextval(%s)"),
    ("missing", "SELECT nextval(%s)"),
    (["t"], "SELECT max(relname) FROM pg_class WHERE oid = ANY(%s::regclass[])"),
    ("integer", "SELECT max(typname) FROM pg_type WHERE oid = %s::regtype"),
]
# NaN, and values of the types timetz, inet, xml and refcursor.
UNSUPPORTED = r"^(nan|NaN)$|setObject 03:04\+|datetime\.time\(.*tzinfo|10\.0\.0\.1|SQLXML|REF_CURSOR"
# Only PostgreSQL rejects these: a parameter without a type, arrays of different types in a
# comparison, and an ISO timestamp as a time.
LENIENT = [("42P18", "IS NULL"), ("42883", r"c_(int8|numeric|text|timestamptz)_ ="), ("22007", r"c_time\b")]
# The codes for a malformed value, and for a wrong type.
SIMILAR_ERRORS = [
    {"08P01", "22003", "22007", "22008", "22015", "22023", "22P02", "22P03", "54000"},
    {"22021", "42804", "42846", "42883", "42P18"},
]


def statements(placeholder):
    yield f"SELECT {placeholder}::text"
    yield f"SELECT {placeholder} IS NULL"
    yield f"SELECT count(*) FROM (SELECT 1 LIMIT {placeholder}) AS limited"
    for name in "c_int4", "c_varchar_40_", "c_uuid", "c_date":
        yield f"SELECT count(*) FROM t WHERE {name} = ANY({placeholder})"
        yield f"SELECT coalesce({placeholder}, NULL::{COLUMNS[name]})::text"
    for name in COLUMNS:
        yield f"INSERT INTO t ({name}) VALUES ({placeholder}) RETURNING {name}::text"
        yield f"SELECT count(*) FROM t WHERE {name} = {placeholder}"


def with_psycopg(url):
    with psycopg.connect(url, options="-c TimeZone=America/St_Johns") as connection:
        texts = [*statements("%t"), *statements("%b")]
        for value, text in [*itertools.product(VALUES, texts), *NAMES]:
            try:
                result = f"= {connection.execute(text, [value]).fetchone()[0]}"
            except psycopg.Error as error:
                result = f"error {error.sqlstate}"
            connection.rollback()
            yield repr(value), text, result


def run(*command):
    variables = {"NODE_CLIENTS": str(ROOT / "target/test-clients/node"), "TZ": "America/St_Johns"}
    output = subprocess.check_output(command, env=os.environ | variables, text=True, timeout=900)
    return [line.split("\t") for line in output.splitlines()]


def with_node_postgres(url):
    return run("node", HERE / "parameters.js", url, *statements("$1"))


def with_jdbc(url):
    it = urlsplit(url)
    url = f"jdbc:postgresql://{it.hostname}:{it.port}{it.path}?user={it.username}&password={it.password}"
    java = ["java", "-cp", "/usr/share/java/postgresql.jar", HERE / "Setters.java"]
    return run(*java, url, *statements("?"))


def is_acceptable(value, text, expected, actual):
    """Whether the results are equal, or differ in a way that the manual lists."""
    if re.search(UNSUPPORTED, value) and actual.startswith("error"):
        return True
    if expected.startswith("error") and actual.startswith("="):
        return any(expected == f"error {code}" and re.search(it, text) for code, it in LENIENT)
    return actual == expected or any({expected[6:], actual[6:]} <= it for it in SIMILAR_ERRORS)


def main():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with (
        cluster(Path(os.environ.get("RUNG_BIN", "target/debug"))) as rung,
        plain_server(port=port),
    ):
        rung.ctl("db", "create", "shop")
        urls = f"postgres://shop@127.0.0.1:{port}/shop", rung.ctl("db", "url", "shop").strip()
        for url in urls:
            execute(url, TABLE, "CREATE SEQUENCE numbers")
        differences = 0
        for driver in with_jdbc, with_psycopg, with_node_postgres:
            results = list(zip(*map(driver, urls), strict=True))
            for (value, text, expected), (_, _, actual) in results:
                if not is_acceptable(value, text, expected, actual):
                    differences += 1
                    print(driver.__name__, value, text, f"PostgreSQL {expected}", f"Rung {actual}", sep="\t")
            accepted = sum(ours[2].startswith("=") for _, ours in results)
            print(f"{driver.__name__}: {accepted} of {len(results)} statements succeeded")
            assert accepted > len(results) / 10, "too few statements succeeded"
    assert not differences, f"{differences} results differ"


if __name__ == "__main__":
    main()
