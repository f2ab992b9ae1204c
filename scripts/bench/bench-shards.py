#!/usr/bin/env python3
"""Measures transactions that specify the shard key, on one node after each split.

Then half of them use one hot key, before and after that key gets a shard of its own.
"""

import argparse
import subprocess

from harness import BIN, Cluster, cluster, require

SCHEMA = """
CREATE TABLE accounts (branch int, number int, balance bigint NOT NULL, PRIMARY KEY (branch, number));
COMMENT ON TABLE accounts IS 'shard key: branch';
INSERT INTO accounts SELECT b, n, 0 FROM generate_series(1, 100) b, generate_series(1, 1000) n;
"""
TRANSACTION = r"""\set branch {}
\set number random(1, 1000)
BEGIN;
UPDATE accounts SET balance = balance + 1 WHERE branch = :branch AND number = :number;
SELECT balance FROM accounts WHERE branch = :branch AND number = :number;
COMMIT;
"""


def pgbench(rung: Cluster, clients: int, seconds: int, *branches: str) -> list[list[float]]:
    """The sorted latencies in milliseconds, for each expression that chooses a branch."""
    command = ["pgbench", "-nl", "-Mprepared", "-j2", f"-c{clients}", f"-T{seconds}"]
    for index, branch in enumerate(branches):
        (rung.folder / f"{index}.sql").write_text(TRANSACTION.format(branch))
        command.append(f"-f{index}.sql")
    subprocess.check_output([*command, rung.ctl("db", "url", "bank").strip()], cwd=rung.folder)
    rows: list[list[str]] = []
    for log in rung.folder.glob("pgbench_log*"):
        rows += map(str.split, log.read_text().splitlines())
        log.unlink()
    if failed := sum(not row[2].isdigit() for row in rows):
        print(f"{failed} transactions had a conflict")
        rows = [row for row in rows if row[2].isdigit()]
    return [sorted(int(row[2]) / 1000 for row in rows if int(row[3]) == it) for it in range(len(branches))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--shards", type=int, default=4)
    options = parser.parse_args()
    require("postgresql-15")
    with cluster(BIN) as rung:
        rung.ctl("db", "create", "bank", "--engine", "embedded")
        subprocess.run(["psql", "-Xq", rung.ctl("db", "url", "bank").strip()], input=SCHEMA.encode(), check=True)
        for shards in range(1, options.shards + 1):
            if shards > 1:
                rung.ctl("shard", "split", "bank")
            pgbench(rung, options.clients, 2, "random(1, 100)")
            before = rung.nodes[0].cpu_seconds()
            count = len(pgbench(rung, options.clients, options.seconds, "random(1, 100)")[0])
            cost = (rung.nodes[0].cpu_seconds() - before) / count * 1e6
            print(f"{shards} shards: {count / options.seconds:.0f} transactions a second, {cost:.0f} CPU µs each")
        for state in ("shared", "isolated"):
            if state == "isolated":
                rung.ctl("shard", "isolate", "bank", "accounts", "1")
            times = pgbench(rung, options.clients, options.seconds, "1", "random_zipfian(2, 100, 1.1)")
            hot, others = (it[len(it) * 99 // 100] for it in times)
            print(f"p99, {state}: the hot key {hot:.1f} ms, the others {others:.1f} ms")


if __name__ == "__main__":
    main()
