#!/usr/bin/env python3
"""Measures `reads = "replicas"` with an unmodified Django app at a fixed request rate.

Each request runs one statement on a persistent connection, and 95% of them are reads. Reports the
CPU time of each of three PostgreSQL servers and the latency. Needs root, and the Django and
gunicorn that scripts/test.sh installs.
"""

import argparse
import asyncio
import os
import random
import shutil
import statistics
import subprocess
import sys
from pathlib import Path

from harness import BIN, Cluster, Node, cluster, wait_for
from open_loop import Site, Visit, arrivals, offer

LIBRARIES = Path(__file__).resolve().parents[2] / "target/test-clients/wagtail"
PACKAGES = "django asgiref sqlparse dj_database_url psycopg* gunicorn packaging typing_ext*"
MANIFEST = """name = "bench"
domain = "bench.test"
[web]
command = "/usr/bin/python3 -m gunicorn app --workers 2 --bind $HOST:$PORT"
instances = 3
health = "/up"
[db]
engine = "postgres"
"""
APP = """
import dj_database_url
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import models
from django.http import JsonResponse
from django.urls import path

database = dj_database_url.config(conn_max_age=None)
settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF="app", DATABASES={"default": database})
application = get_wsgi_application()

class Sale(models.Model):
    shop = models.IntegerField()
    total = models.IntegerField()
    class Meta:
        app_label = "bench"

def read(request, shop):
    return JsonResponse(Sale.objects.filter(shop=shop).aggregate(models.Sum("total")))

def write(request, shop):
    return JsonResponse({"id": Sale.objects.create(shop=shop, total=1).id})

urlpatterns = [path("read/<int:shop>", read), path("write/<int:shop>", write)]
urlpatterns.append(path("up", lambda request: JsonResponse({})))
"""
SHOPS = 50
TABLE = """SET ROLE bench; CREATE TABLE bench_sale (id serial PRIMARY KEY, shop int, total int);
    INSERT INTO bench_sale (shop, total)
        SELECT n / {rows}, n % 100 FROM generate_series(0, {shops} * {rows} - 1) n;
    CREATE INDEX ON bench_sale (shop)"""
READS = """SELECT format('%s, %s reads of %s ms',
        CASE WHEN pg_is_in_recovery() THEN 'replica' ELSE 'primary' END,
        coalesce(sum(calls), 0), round(coalesce(avg(mean_exec_time), 0)::numeric, 2))
    FROM pg_stat_statements WHERE query LIKE 'SELECT SUM(%'"""
WARMUP_SECONDS = 5


def query(node: Node, sql: str, database: str = "postgres") -> str:
    sockets = str(next(node.data.glob("pg/*/run")))
    command = ["psql", "-XAt", "-h", sockets, "-U", "rung_node", database, "-c", sql]
    return subprocess.check_output(command, text=True).strip()


def server_cpu_seconds(node: Node) -> float:
    """The CPU time of a server's processes, including those that have exited."""
    pid = next(node.data.glob("pg/*/data/postmaster.pid")).read_text().split()[0]
    pids = [pid, *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    try:
        stats = [Path(f"/proc/{it}/stat").read_text().rsplit(")")[-1].split() for it in pids]
    except (FileNotFoundError, ProcessLookupError):
        # A process has exited, and its time has moved to the parent.
        return server_cpu_seconds(node)
    return sum(int(ticks) for stat in stats for ticks in stat[11:15]) / os.sysconf("SC_CLK_TCK")


def load(rung: Cluster, seconds: float, rate: float) -> list[Visit]:
    shops = random.Random(1)
    requests = [
        (at, f"/{'read' if number % 20 else 'write'}/{shops.randrange(SHOPS)}")
        for number, at in enumerate(arrivals([(seconds, rate)]))
    ]
    return asyncio.run(offer(Site("bench.test", [rung.nodes[0].address]), requests))


def deploy(options: argparse.Namespace, rung: Cluster, reads: str) -> None:
    app = rung.folder / "app"
    app.mkdir()
    for path in (path for pattern in PACKAGES.split() for path in LIBRARIES.glob(pattern)):
        subprocess.check_call(["cp", "-r", path, app])
    shutil.rmtree(app / "django/contrib")
    (app / "app.py").write_text(APP)
    pool = 'pool = "transaction"\n' if options.pool else ""
    (app / "rung.toml").write_text(f'{MANIFEST}{pool}reads = "{reads}"\n')
    rung.ctl("deploy", str(app))
    wait_for("replicas", lambda: sum(it["votes"] for it in rung.status()["db"][0]["replicas"]) == 2)
    primary = next(it for it in rung.nodes if it.name == rung.status()["db"][0]["primary"])
    for sql in (TABLE.format(rows=options.rows, shops=SHOPS), "VACUUM ANALYZE"):
        query(primary, sql, "bench")


def measure(options: argparse.Namespace, rung: Cluster) -> tuple[float, float, float]:
    """Returns the CPU seconds of the busiest server, and the median and p99 latency in ms."""
    load(rung, WARMUP_SECONDS, options.rate)
    for node in rung.nodes:
        query(node, "SELECT pg_stat_statements_reset()")
    before = [(server_cpu_seconds(node), node.cpu_seconds()) for node in rung.nodes]
    visits = load(rung, options.seconds, options.rate)
    if failed := [visit.status for visit in visits if visit.status != 200]:
        sys.exit(f"{len(failed)} of {len(visits)} requests failed with {set(failed)}")
    busiest = 0.0
    for node, start in zip(rung.nodes, before, strict=True):
        server, rungd = server_cpu_seconds(node) - start[0], node.cpu_seconds() - start[1]
        print(f"  {node.name}: {query(node, READS)}; CPU {server:.2f} s, rungd {rungd:.2f} s")
        busiest = max(busiest, server)
    percentiles = statistics.quantiles((1000 * visit.took for visit in visits), n=100)
    print(f"  latency: median {percentiles[49]:.2f} ms, p99 {percentiles[98]:.2f} ms", flush=True)
    return busiest, percentiles[49], percentiles[98]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--rate", type=float, default=100, help="requests per second")
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--rows", type=int, default=5000, help="per read; aim for about 1 ms")
    parser.add_argument("--pool", action="store_true", help="also enable transaction pooling")
    options = parser.parse_args()
    results = []
    for reads in ("primary", "replicas"):
        print(f'reads = "{reads}"')
        with cluster(options.bin, nodes=3) as rung:
            deploy(options, rung, reads)
            results.append(measure(options, rung))
    old, new = results
    print(f"the busiest server uses {old[0] / new[0]:.2f} times less CPU time")
    print(f"added latency: median {new[1] - old[1]:+.2f} ms, p99 {new[2] - old[2]:+.2f} ms")


if __name__ == "__main__":
    main()
