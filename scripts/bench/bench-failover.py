#!/usr/bin/env python3
"""Measures the failover of busy and of idle databases on three nodes. It needs psql.

One node has all primaries, and is killed or paused. The time runs until every database has
acknowledged a write through another node. Afterwards, no acknowledged row may be missing.
"""

import argparse
import random
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

from harness import BIN, Cluster, cluster, record, wait_for

# Longer than it takes a Raft group to fall asleep.
IDLE_SECONDS = 7
TIMEOUT_SECONDS = 60


class Database:
    def __init__(self, rung: Cluster, name: str, engine: str) -> None:
        rung.ctl("db", "create", name, "--engine", engine)
        self.rung, self.name, self.acknowledged = rung, name, 0
        self.url = rung.ctl("db", "url", name).strip()
        self.connect()
        self.query("CREATE TABLE IF NOT EXISTS t (x int)")

    def connect(self) -> None:
        pipe, command = subprocess.PIPE, ["psql", "-XAt", self.url]
        self.psql = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, bufsize=0)

    def query(self, statement: str) -> bytes:
        """Repeats a statement until it succeeds, and returns its one line of output."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline and self.psql.stdin and self.psql.stdout:
            self.psql.stdin.write(f"{statement};\n\\if :ERROR\n\\echo\n\\endif\n".encode())
            line: bytes = self.psql.stdout.readline()
            if line.strip():
                return line
            time.sleep(0.01)
            if not line:
                self.connect()
        sys.exit(f"{self.name}: {statement} failed for {TIMEOUT_SECONDS} s")

    def write(self) -> None:
        self.query("INSERT INTO t VALUES (1)")
        self.acknowledged += 1

    def promote(self, node: str) -> None:
        wait_for("the promotion", lambda: self.rung.ctl("promote", node, "--database", self.name))
        self.write()


def fail_over(options: argparse.Namespace, fault: signal.Signals, *, is_idle: bool) -> float:
    """Uses a new cluster, because repeated elections extend the election timeout."""
    with cluster(options.build, 3) as rung, ThreadPoolExecutor(options.databases) as pool:
        databases = [Database(rung, f"d{number}", options.engine) for number in range(options.databases)]
        victim = rung.nodes[2]
        for database in databases:
            database.promote(victim.name)
        # A fixed time would always hit the same phase of the heartbeats.
        until = time.monotonic() + IDLE_SECONDS + random.random()
        while time.monotonic() < until:
            time.sleep(0.1)
            if not is_idle:
                list(pool.map(Database.write, databases))
        started = time.monotonic()
        victim.process.send_signal(fault)
        list(pool.map(Database.write, databases))
        elapsed = time.monotonic() - started
        for database in databases:
            if int(database.query("SELECT count(*) FROM t")) < database.acknowledged:
                sys.exit(f"{database.name} lost an acknowledged row")
            database.psql.communicate()
        for node in rung.nodes:
            node.kill()
        return elapsed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path, nargs="?", default=BIN, help="a directory with rungd and ctl")
    parser.add_argument("--databases", type=int, default=1, help="default: 1")
    parser.add_argument("--engine", choices=["embedded", "postgres"], default="embedded")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    options = parser.parse_args()
    for fault in (signal.SIGKILL, signal.SIGSTOP):
        for load in ("busy", "idle"):
            times = [1000 * fail_over(options, fault, is_idle=load == "idle") for _ in range(options.rounds)]
            print(f"{fault.name} {load}: median {median(times):.0f} ms, max {max(times):.0f} ms", flush=True)
            record(f"{fault.name}, {load} database: ms", {"Rung": median(times)})


if __name__ == "__main__":
    main()
