#!/usr/bin/python3
"""Measures the CPU time of a pooled and of a routed query, with a small and with a large schema.

The large one has 2,000 tables with an audit trigger, 1,500 functions and 200 views. Both databases
run on one cluster, in alternating rounds. Needs root, pgbench and python3-psycopg.
"""

import argparse
import statistics
import subprocess
from functools import partial
from pathlib import Path

import psycopg
from harness import BIN, Cluster, cluster, wait_for

MODES = ['pool = "transaction"', 'reads = "replicas"']
MANIFEST = 'cron.idle = { schedule = "@yearly", command = "true" }\n[db]\nengine = "postgres"\n'
AUDIT = """CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN PERFORM set_config('audit.at', now()::text, true); RETURN NEW; END $$"""
TABLE = "CREATE TABLE t# (n int); CREATE TRIGGER a AFTER UPDATE ON t# EXECUTE FUNCTION audit()"
FUNCTION = "CREATE FUNCTION f#() RETURNS bigint LANGUAGE sql AS 'SELECT sum(n) FROM t#'"
CLIENTS, ROUNDS = 4, 5


def deploy(rung: Cluster, name: str, mode: str) -> str:
    app = rung.folder / name
    app.mkdir(exist_ok=True)
    (app / "rung.toml").write_text(f'name = "{name}"\n{MANIFEST}{mode}')
    rung.ctl("deploy", str(app))
    wait_for("the replicas", partial(rung.ctl, "can-lose", "1"))
    return rung.ctl("db", "url", name).strip()


def busy_microseconds() -> int:
    """Of the whole machine, because server processes come and go."""
    ticks = [int(it) for it in Path("/proc/stat").read_text().split()[1:8]]
    return (sum(ticks) - ticks[3] - ticks[4]) * 10_000


def cost(url: str, count: int) -> float:
    """Per transaction. One in 21 writes, and the others read a row by its key."""
    before, mix = busy_microseconds(), ["-bselect-only@20", "-bsimple-update@1"]
    subprocess.check_output(["pgbench", f"-nc{CLIENTS}", f"-t{count}", *mix, url])
    return (busy_microseconds() - before) / count / CLIENTS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--transactions", type=int, default=1500, help="per client and round")
    options = parser.parse_args()
    with cluster(options.bin, nodes=3) as rung:
        for name in ("small", "large"):
            url = deploy(rung, name, "")
            subprocess.run(["pgbench", "-iq", url], check=True, capture_output=True)
        with psycopg.connect(url, autocommit=True) as db:
            db.execute(AUDIT)
            for text, count in [(TABLE, 2000), (FUNCTION, 1500), ("CREATE VIEW v# AS TABLE t#", 200)]:
                for number in range(count):
                    db.execute(text.replace("#", str(number)).encode())
        for mode in MODES:
            urls = [deploy(rung, name, mode) for name in ("small", "large")]
            primary = rung.status()["db"][0]["primary"]
            for shard in rung.status()["db"]:
                if shard["primary"] != primary:
                    rung.ctl("promote", primary, "--database", shard["database"])
                    wait_for("the replicas", partial(rung.ctl, "can-lose", "1"))
            rounds = [[cost(url, options.transactions) for url in urls] for _ in range(ROUNDS)]
            small, large = map(statistics.median, zip(*rounds, strict=True))
            print(f"{mode}: {small:.0f} and {large:.0f} microseconds, ratio {large / small:.2f}")


if __name__ == "__main__":
    main()
