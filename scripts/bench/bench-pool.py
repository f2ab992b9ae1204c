#!/usr/bin/env python3
"""Compares transaction pooling with PgBouncer, and promotes a replica under the same load.

Both poolers use the same primary of three. With `--pool session`, each client has a server
session, so use few. CPU time is that of the pooler's process. Needs root, pgbench and pgbouncer.
"""

import argparse
import re
import resource
import statistics
import subprocess
import sys
import time
from pathlib import Path

from harness import BIN, Cluster, Node, cluster, cpu_seconds, record, wait_for
from turns import paired_ratio

MANIFEST = """name = "bench"
domain = "bench.test"
[web]
command = "python3 -m http.server --bind $HOST $PORT"
instances = 1
[db]
engine = "postgres"
{pool}
"""
PGBOUNCER = """[databases]
bench = host={sockets} user=bench
[pgbouncer]
listen_addr = {address}
listen_port = 6432
unix_socket_dir =
auth_type = any
pool_mode = {pool}
default_pool_size = {sessions}
max_client_conn = 10000
server_reset_query_always = {reset:d}
"""
PARTS = ["promotion", "tpcb-like", "select-only"]
SESSIONS = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'bench'"
TRANSACTIONS = "SELECT count(*) FROM pgbench_history"
BALANCES_AGREE = """SELECT sum(delta) = ALL (SELECT sum(abalance) FROM pgbench_accounts
    UNION SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history"""


def primary(rung: Cluster) -> Node:
    name = rung.status()["db"][0]["primary"]
    return next(node for node in rung.nodes if node.name == name)


def sockets(node: Node) -> Path:
    return next(node.data.glob("pg/*/run"))


def query(node: Node, sql: str) -> str:
    command = [
        "psql",
        "-XAt",
        "-h",
        str(sockets(node)),
        "-U",
        "rung_node",
        "bench",
        "-c",
        sql,
    ]
    return subprocess.check_output(command, text=True).strip()


def start(
    options: argparse.Namespace, url: str, *arguments: str
) -> "subprocess.Popen[str]":
    # With a duration instead of a count, the logins would use up part of it.
    command = [
        "pgbench",
        "-n",
        f"-c{options.clients}",
        "-j8",
        f"-t{options.transactions}",
    ]
    return subprocess.Popen(
        [*command, *arguments, url], stdout=subprocess.PIPE, text=True
    )


def finish(pgbench: "subprocess.Popen[str]") -> float:
    output = pgbench.communicate()[0]
    rate = re.search(r"tps = ([\d.]+)", output)
    if pgbench.returncode or not rate or "failed transactions: 0 " not in output:
        sys.exit(f"pgbench failed:\n{output}")
    return float(rate[1])


def promote(options: argparse.Namespace, rung: Cluster, url: str) -> None:
    old = primary(rung)
    new = next(node for node in rung.nodes if node is not old)
    pgbench = start(options, url, "-Mprepared", f"-t{2 * options.transactions}")
    while int(query(old, TRANSACTIONS)) == 0 and pgbench.poll() is None:
        time.sleep(1)
    before = query(old, SESSIONS)
    rung.ctl("promote", new.name)
    done = int(query(new, TRANSACTIONS))
    rate, total = finish(pgbench), int(query(new, TRANSACTIONS))
    if (
        total != 2 * options.transactions * options.clients
        or query(new, BALANCES_AGREE) != "t"
    ):
        sys.exit(f"the balances do not agree after {total} transactions")
    print(f"prepared TPC-B, promotion after {done} of {total}: {rate:.0f}/s, no errors")
    print(f"server sessions: {before} before, {query(new, SESSIONS)} after")


def compare(options: argparse.Namespace, rung: Cluster) -> None:
    node, config = primary(rung), rung.folder / "pgbouncer.ini"
    config.write_text(
        PGBOUNCER.format(sockets=sockets(node), address=node.address, **vars(options))
    )
    urls = {
        "Rung": url_of(node),
        "PgBouncer": f"postgres://bench@{node.address}:6432/bench",
    }
    with subprocess.Popen(["pgbouncer", "-q", "-u", "postgres", config]) as pgbouncer:
        try:
            ready = ["pg_isready", "-q", "-d", urls["PgBouncer"]]
            wait_for("PgBouncer", lambda: subprocess.call(ready) == 0)
            for script, factor in (("tpcb-like", 1), ("select-only", 10)):
                if script not in options.parts:
                    continue
                rates: dict[str, list[int]] = {name: [] for name in urls}
                costs: dict[str, list[float]] = {name: [] for name in urls}
                total = options.clients * factor * options.transactions
                arguments = (f"-b{script}", f"-t{factor * options.transactions}")
                for turn in range(options.rounds):
                    for name in sorted(urls, reverse=turn % 2 == 1):
                        pid = node.process.pid if name == "Rung" else pgbouncer.pid
                        before = cpu_seconds(pid)
                        rates[name].append(
                            round(finish(start(options, urls[name], *arguments)))
                        )
                        costs[name].append((cpu_seconds(pid) - before) / total * 1e6)
                ratio = statistics.median(rates["Rung"]) / statistics.median(
                    rates["PgBouncer"]
                )
                print(f"{script}: {rates} per second, ratio {ratio:.2f}", flush=True)
                record(f"{script}: per second", {name: statistics.median(it) for name, it in rates.items()})
                print(f"{script}: Rung takes {paired_ratio(*costs.values())} of PgBouncer's CPU time")
                record(f"{script}: CPU µs each", {name: statistics.median(it) for name, it in costs.items()}, is_cost=True)
        finally:
            pgbouncer.kill()


def url_of(node: Node) -> str:
    return node.ctl("db", "url", "bench").strip().split("?")[0] + "?sslmode=disable"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--clients", type=int, default=5000)
    parser.add_argument("--pool", choices=["transaction", "session"], default="transaction")
    parser.add_argument("--sessions", type=int, default=50)
    parser.add_argument(
        "--transactions", type=int, default=2, help="per client and round"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=int, default=10)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument(
        "--reset", action="store_true", help="PgBouncer also resets its sessions"
    )
    options = parser.parse_args()
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    with cluster(options.bin, nodes=3) as rung:
        app = rung.folder / "app"
        app.mkdir()
        pool = f'pool = "transaction"\npool_size = {options.sessions}'
        (app / "rung.toml").write_text(MANIFEST.format(pool=pool * (options.pool == "transaction")))
        rung.ctl("deploy", str(app))
        wait_for(
            "the replicas",
            lambda: (
                sum(replica["votes"] for replica in rung.status()["db"][0]["replicas"])
                == 2
            ),
        )
        url = url_of(primary(rung))
        subprocess.run(["pgbench", "-iq", f"-s{options.scale}", url], check=True)
        if "promotion" in options.parts:
            promote(options, rung, url)
        compare(options, rung)


if __name__ == "__main__":
    main()
