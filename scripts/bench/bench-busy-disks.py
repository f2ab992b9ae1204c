#!/usr/bin/env python3
"""Checks that a busy machine is not mistaken for one with a storage fault.

Spinning processes saturate one core, and writers saturate the disk of the temporary directory.
All nodes of one cluster use that core and disk. In a second cluster only the node with the
primaries does; its peers use the other cores and /dev/shm.
"""

import argparse
import itertools
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from harness import BIN, Cluster, cluster, wait_for

DATABASES = {"embedded": (), "pg": ("--engine", "postgres")}
SPIN = "while :; do :; done"
WRITE = 'while :; do dd if=/dev/zero of="$0" bs=1M count=512 conv=fsync status=none; done'
REBUILDS = ("rebuilding", "damaged", "disk has lost")


def execute(url: str, statement: str) -> bool:
    command = ["timeout", "60", "psql", "-Xqc", statement, url]
    return subprocess.run(command, check=False, capture_output=True).returncode == 0


def start(stack: ExitStack, binaries: Path, cores: list[int], busy: int) -> Cluster:
    rung = stack.enter_context(cluster(binaries, nodes=0))
    for number in range(1, 4):
        os.sched_setaffinity(0, cores[:1] if number <= busy else cores[1:])
        if number > busy:
            memory = tempfile.TemporaryDirectory(dir="/dev/shm")
            Path(memory.name).chmod(0o755)
            (rung.folder / f"n{number}").symlink_to(stack.enter_context(memory))
        stack.callback(rung.add_node().stop)
    wait_for("the roles to be placed", rung.is_settled)
    for name, options in DATABASES.items():
        rung.ctl("db", "create", name, *options)
    wait_for("replicas", lambda: rung.ctl("can-lose", "1"))
    for name in DATABASES:
        rung.ctl("promote", "n1", "--database", name)
    return rung


def observe(rung: Cluster, busy: int, seconds: int) -> bool:
    urls = [rung.nodes[1].ctl("db", "url", name).strip() for name in DATABASES]
    wait_for(
        "tables", lambda: all(execute(url, "CREATE TABLE IF NOT EXISTS t (n int)") for url in urls)
    )
    writes: list[bool] = []
    primaries: dict[str, list[str]] = {name: ["n1"] for name in DATABASES}
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        writes += (execute(url, "INSERT INTO t VALUES (1)") for url in urls)
        for row in map(str.split, rung.nodes[1].ctl("db", "ls").splitlines()):
            if len(row) > 2 and row[0] in primaries and row[2] in ("n1", "n2", "n3"):
                primaries[row[0]].append(row[2])
        time.sleep(0.5)
    log = "".join(node.log.read_text() for node in rung.nodes)
    isolations, rebuilds = log.count("isolating this node"), sum(map(log.count, REBUILDS))
    paths = [[node for node, _ in itertools.groupby(seen)] for seen in primaries.values()]
    print(
        f"{busy} of 3 nodes busy: {isolations} isolations, {rebuilds} rebuilds, primaries {paths},"
        f" {writes.count(False)} of {len(writes)} writes failed"
    )
    has_returned = any(len(set(path)) < len(path) for path in paths)
    return not rebuilds and not (isolations if busy == 3 else has_returned)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rung", type=Path, default=BIN)
    parser.add_argument("--seconds", type=int, default=600)
    options, cores = parser.parse_args(), sorted(os.sched_getaffinity(0))
    if len(cores) < 2:
        sys.exit("this needs two cores")
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        clusters = {busy: start(stack, options.rung, cores, busy) for busy in (3, 1)}
        for number, script in enumerate([SPIN] * 8 + [WRITE] * 4):
            command = ["setpriv", "--pdeathsig", "KILL", "taskset", "-c", str(cores[0])]
            command += ["sh", "-c", script, str(clusters[3].folder / f"load-{number}")]
            stack.callback(subprocess.Popen(command, start_new_session=True).kill)
        results = pool.map(lambda busy: observe(clusters[busy], busy, options.seconds), clusters)
        sys.exit(not all(list(results)))


if __name__ == "__main__":
    main()
