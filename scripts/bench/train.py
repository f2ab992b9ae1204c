#!/usr/bin/env python3
"""The load that trains an instrumented `rungd`, for scripts/packaging/optimize.sh.

It serves the site of `scripts/bench.sh request` on three nodes with each engine, saturated and
at a low rate, and then loads the stores whose other paths the site does not use.
"""

import os
import subprocess

from harness import BIN, Cluster, cluster
from one_site import ROWS_PER_MIB, SITE_LOAD, balancers, create_site, pin_primaries

SECONDS = 4


def visit(rung: Cluster, rate: str) -> None:
    with subprocess.Popen([SITE_LOAD, "visit", rate, *balancers(rung)], stdout=subprocess.DEVNULL) as visitors:
        try:
            raise SystemExit(f"a request failed; site-load exited with {visitors.wait(SECONDS)}")
        except subprocess.TimeoutExpired:
            visitors.kill()


def load_stores(rung: Cluster) -> None:
    bucket = dict(line.split("=", 1) for line in rung.ctl("files", "env", "site").splitlines())
    database, queue = (rung.ctl(store, "url", "site").strip() for store in ("db", "queue"))
    commands = [["pgbench", "-iq", database], ["pgbench", "-c8", "-T2", database]]
    for store in ("cache", "redis"):
        commands.append([f"{BIN}/cache-load", rung.ctl(store, "url", "site").strip(), "set", "--seconds=1"])
    commands.append([f"{BIN}/queue-load", queue, "--in-flight=100", "--seconds=1"])
    for operation in ("put", "get") if (BIN / "files-load").exists() else ():
        commands.append([f"{BIN}/files-load", operation, "--prefix=t/", "--keys=50", "--bytes=200000", "--seconds=9"])
    for command in commands:
        subprocess.run(command, env=os.environ | bucket, input=b"\n\n", stdout=subprocess.DEVNULL, check=True)


def main() -> None:
    for engine in ("embedded", "postgres"):
        with cluster(BIN, nodes=3) as rung:
            rung.ctl("role", "add", "n1", "cache")
            create_site(rung, 1, 4 * ROWS_PER_MIB, uploads=False, engine=engine, app=SITE_LOAD)
            pin_primaries(rung)
            for rate in ("inf", "inf", "writes", "17"):
                visit(rung, rate)
            if engine == "embedded":
                load_stores(rung)


if __name__ == "__main__":
    main()
