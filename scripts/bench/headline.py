#!/usr/bin/env python3
"""Runs the headline benchmarks, and replaces the marked parts of README.md and docs/benchmarks.md.

No page is written unless all of them succeed. After a failure, the next run of the same `rungd` resumes there.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from harness import BIN, ROOT, require

PACKAGES = """gunicorn haproxy linux-perf memcached nginx openssl pgbouncer postgresql-15 python3-pika python3-psycopg
    rabbitmq-server redis-server wrk"""
PGBENCH = "db --parts three --clients 16 --modes select-only,simple-update --seconds 2"
QUEUE = "queue --only rung,rabbitmq --seconds 3"
# The arguments of scripts/bench.sh for each table.
TABLES = {
    "request": ["request --seconds 3 --mib 4"],
    "lb": ["lb", "lb --remote --bodies 100B"],
    "crowd": ["crowd crowd --factors 10 --servers gunicorn"],
    "db": [PGBENCH, f"{PGBENCH} --right rung-postgres --pgbouncer"],
    "locks": ["db --parts locks --clients 16 --seconds 2"],
    "pool": ["pool --clients 1000 --transactions 6 --reset --parts tpcb-like select-only"],
    "failover": ["failover"],
    "cache": ["cache --seconds 1"],
    "redis": ["cache --seconds 1 --durable --pipelines 1"],
    "queue": [f"{QUEUE} --nodes 1 --in-flight 1", f"{QUEUE} --nodes 3 --in-flight 500"],
    "idle": ["idle --nodes 3 --apps 50 --warmup 20 --seconds 30"],
    "million": ["million --seconds 60"],
}
# The rows that the README repeats, with their titles there.
README = {
    "SIGKILL, busy database: ms": "`kill -9` of an embedded primary to the next acknowledged write, ms",
    "gunicorn: pages served, % of capacity": "Pages served under a tenfold crowd, % of capacity",
    "100B responses: per CPU second": "Proxied 100-byte responses per CPU second, app on the same node",
    "Publish, 3 nodes, 500 in flight: jobs per second": "Confirmed jobs per second, three nodes, 500 in flight",
    "PostgreSQL engine, simple-update, prepared: per second": "pgbench updates per second, three PostgreSQL servers",
    "PostgreSQL engine, saturated: CPU ms each": "CPU ms per request with PostgreSQL, Redis and a queue, saturated",
    "PostgreSQL engine, only writes: CPU ms each": "CPU ms per write to those stores, 96 clients",
}
# These do less than Rung, so they are shown but decide no loss.
FOR_REFERENCE = {"plain stack", "direct connection"}
README_MILLION = ["Embedded engine, page: median ms", "Embedded engine, page: p99 ms"]


@dataclass
class Row:
    measurement: str
    values: dict[str, float]
    is_cost: bool

    def cell(self, name: str) -> str:
        """The value with three significant digits."""
        return f"{float(f'{self.values[name]:.3g}'):,.10g}" if name in self.values else ""

    def peers(self) -> list[str]:
        return [name for name in self.values if not name.startswith("Rung")]

    def mark(self) -> str:
        sign = -1 if self.is_cost else 1
        peers = (it for it in self.peers() if it not in FOR_REFERENCE)
        return " (**loss**)" * any(sign * self.values[it] > sign * self.values["Rung"] for it in peers)


def markdown(header: list[str], rows: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [header, ["---"] * len(header), *rows])


def table(rows: list[Row]) -> str:
    names = list(dict.fromkeys(name for row in rows for name in row.values))
    cells = [[row.measurement + row.mark(), *map(row.cell, names)] for row in rows]
    return markdown(["measurement", *names], cells)


def summary(rows: dict[str, Row]) -> str:
    def cells(title: str, row: Row) -> list[str]:
        return [title + row.mark(), row.cell("Rung"), "; ".join(f"{it}: {row.cell(it)}" for it in row.peers())]

    return markdown(["measurement", "Rung", "peers"], [cells(title, rows[key]) for key, title in README.items()])


def describe_run() -> str:
    commit = subprocess.getoutput("git describe --always --dirty --exclude '*'")
    version = subprocess.check_output([BIN / "rungd", "--version"], text=True).split()[1]
    [cpu] = re.findall(r"Model name: +(.*)", subprocess.getoutput("LC_ALL=C lscpu"))[:1]
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return (
        f"Rung {version} at commit {commit}, `{BIN.name}` build, {time.strftime('%F')}.\n"
        f"All servers and the load generator share {os.cpu_count()} cores ({cpu}) and {memory:.0f} GiB."
    )


def run(command: list[str], folder: Path) -> list[Row]:
    """Skips a command whose results are already in `folder`."""
    results, partial = folder / digest(" ".join(command).encode()), folder / "partial"
    if not results.exists():
        print(f"\n== {time.strftime('%T')} {' '.join(command)}", flush=True)
        partial.write_text("")
        os.sync()
        if subprocess.call(command, env=os.environ | {"RUNG_RESULTS": str(partial)}):
            sys.exit(f"{' '.join(command)} failed; no page was changed. Run again to resume, or delete {folder} first.")
        partial.rename(results)
    return [Row(*json.loads(line)) for line in results.read_text().splitlines()]


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]


def main() -> None:
    require(*PACKAGES.split())
    os.chdir(ROOT)
    began, parts = time.monotonic(), {"run": describe_run()}
    all_rows: dict[str, Row] = {}
    folder = ROOT / "target/bench" / digest((BIN / "rungd").read_bytes())
    folder.mkdir(parents=True, exist_ok=True)
    plot = folder / "journey.svg"
    run(["scripts/journey.sh", "--page", os.devnull, "--picture", str(plot)], folder)
    for name, commands in TABLES.items():
        rows = [row for it in commands for row in run(["scripts/bench.sh", *it.split()], folder)]
        parts[name] = "".join(f"    scripts/bench.sh {it}\n" for it in commands) + "\n" + table(rows)
        all_rows |= {row.measurement: row for row in rows}
    parts["summary"] = summary(all_rows)
    parts["users"] = table([all_rows[it] for it in README_MILLION])
    shutil.copy(plot, "docs")
    marked = re.compile(r"(<!--bench:(\w+)-->).*?(<!--end-->)", re.DOTALL)
    for page in (Path("README.md"), Path("docs/benchmarks.md")):
        page.write_text(marked.sub(lambda it: f"{it[1]}\n\n{parts[it[2]]}\n\n{it[3]}", page.read_text()))
    shutil.rmtree(folder)
    print(f"\nupdated README.md and docs/benchmarks.md after {(time.monotonic() - began) / 60:.0f} minutes")


if __name__ == "__main__":
    main()
