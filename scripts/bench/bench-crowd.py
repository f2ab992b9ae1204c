#!/usr/bin/env python3
"""Offers more requests than a site can serve, through two load balancers with default settings.

    scripts/bench.sh crowd crowd [--plot FILE]             3 and 10 times the capacity
    scripts/bench.sh crowd visits                          whole visits of five requests
    scripts/bench.sh crowd autoscale                       a tenfold crowd, with workers
    scripts/bench.sh crowd normal                          70% load, and 2,000 long polls

`crowd` runs nginx and HAProxy at the same time, each with instances of its own. It needs root and
Debian's gunicorn, puma, nodejs, php-fpm, python3-fastapi, python3-uvicorn, python3-pika, nginx and
haproxy. With --check, it exits with 1 if Rung misses a target.
"""

import argparse
import asyncio
import contextlib
import json
import random
import resource
import sys
from pathlib import Path

from crowd_servers import PROXY_PORTS, SERVERS, peer
from harness import BIN, Cluster, cluster, record, wait_for
from open_loop import (
    REQUESTS_PER_VISIT,
    Site,
    Visit,
    arrivals,
    goodput,
    offer,
    p95,
    visit,
    whole_visit,
)

# The seconds before, during and after the crowd, and the load outside it.
BEFORE, DURING, AFTER, USUAL_LOAD = 10, 90, 15, 0.3
# The results count from this second of the crowd on.
SETTLED = 30
COLORS = {"nginx": "#c0392b", "HAProxy": "#b26a00", "Rung": "#0b6e4f"}
SHOP = """import os, time, pika
channel = None
def connect():
    channel = pika.BlockingConnection(pika.URLParameters(os.environ["QUEUE_URL"])).channel()
    channel.queue_declare("mail", durable=True)
    return channel
def application(request, respond):
    global channel
    time.sleep(0.5)
    channel = channel or connect()
    channel.basic_publish("", "mail", b"order")
    respond("200 OK", [("content-length", "2")])
    return [b"ok"]
if __name__ == "__main__":
    channel = connect()
    channel.basic_qos(prefetch_count=1)
    for job, _, _ in channel.consume("mail"):
        time.sleep(0.2)
        channel.basic_ack(job.delivery_tag)
"""
SHOP_MANIFEST = """name = "shop"
domain = "shop.test"
[web]
command = "exec gunicorn -b $HOST:$PORT app"
instances = "2..40"
[queue]
[worker.mail]
command = "exec /usr/bin/python3 app.py"
instances = "1..20"
"""

Plots = dict[str, dict[str, list[float]]]


def balancers(rung: Cluster) -> list[str]:
    nodes = rung.status()["nodes"]
    return [it["address"].split(":")[0] for it in nodes if "lb" in it["roles"]]


def ready(site: Site) -> Site:
    """Returns the site once each of its hosts serves it."""
    def serves() -> bool:
        return all(asyncio.run(visit(site, it, 0, "/?ms=0")).status == 200 for it in range(4))

    wait_for(f"{site.name} on port {site.port}", serves)
    return site


def deploy(rung: Cluster, server: str, name: str) -> Site:
    SERVERS[server].write(rung.folder / name, name)
    rung.ctl("deploy", str(rung.folder / name))
    return ready(Site(f"{name}.test", balancers(rung)))


def remove(rung: Cluster, name: str) -> int:
    """Returns the restarts of the app's instances."""
    web = json.loads(rung.ctl("app", "show", name, "-o", "json"))["web"]
    rung.ctl("app", "rm", name)
    return sum(instance["restarts"] for instance in web["instances"])


async def offer_all(loads: list[tuple[Site, list[tuple[float, str]]]]) -> list[list[Visit]]:
    return list(await asyncio.gather(*(offer(site, requests) for site, requests in loads)))


def crowd(rung: Cluster, name: str, factor: int, peers: list[str], plots: Plots) -> bool:
    server, app, end = SERVERS[name], f"{name}{factor}", BEFORE + DURING
    phases = [(BEFORE, USUAL_LOAD), (DURING, factor), (AFTER, USUAL_LOAD)]
    times = arrivals((seconds, load * server.capacity) for seconds, load in phases)
    requests = [(at, f"/?ms={server.page_ms}") for at in times]
    sites = {"Rung": deploy(rung, name, app)}
    with contextlib.ExitStack() as stack:
        for proxy in peers:
            hosts, folder = sites["Rung"].hosts, rung.folder / f"{app}-{proxy}"
            port = stack.enter_context(peer(proxy, server, folder, hosts))
            sites[proxy] = ready(Site("app.test", hosts, port))
        results = asyncio.run(offer_all([(site, requests) for site in sites.values()]))
    restarts, is_met = remove(rung, app), True
    shares, medians = {}, {}
    for proxy, visits in zip(sites, results, strict=True):
        share = goodput(visits, BEFORE + SETTLED, end) / server.capacity
        served = [it for it in visits if it.status == 200]
        before, after = p95(visits, 0, BEFORE - 1), p95(visits, end + 5, end + AFTER)
        during = sorted(it.took for it in served if BEFORE + SETTLED <= it.at < end)
        median = f"{during[len(during) // 2]:.2f} s" if during else "-"
        print(
            f"{name:10}{factor:3}x {proxy:8} goodput {share:4.0%}, median latency {median:7}; "
            f"p95 {before:.2f} s before, {after:.2f} s from 5 s after"
            + (f"; {restarts} restarts" if proxy == "Rung" else ""),
            flush=True,
        )
        shares[proxy] = 100 * share
        if during:
            medians[proxy] = during[len(during) // 2]
        line = [goodput(visits, at, at + 5) / server.capacity for at in range(0, end + AFTER, 5)]
        plots.setdefault(f"{name}, {factor} times", {})[proxy] = line
        is_met &= proxy != "Rung" or (share >= server.target and after <= 2 * before and restarts == 0)
    record(f"{name}: pages served, % of capacity", shares)
    record(f"{name}: median latency, s", medians, is_cost=True)
    return is_met


def visits(rung: Cluster, name: str, factor: int) -> bool:
    server, app, end = SERVERS[name], f"{name}{factor}", BEFORE + DURING
    possible = server.capacity / REQUESTS_PER_VISIT
    times = arrivals([(BEFORE, USUAL_LOAD * possible), (DURING, factor * possible)])
    requests = [(at, f"/?ms={server.page_ms}") for at in times]
    results = asyncio.run(offer(deploy(rung, name, app), requests, whole_visit))
    remove(rung, app)
    share = goodput(results, BEFORE + SETTLED, end) / possible
    print(f"{name:10}{factor:3}x {share:4.0%} of the possible visits complete", flush=True)
    return share >= 0.7


def plot(plots: Plots) -> str:
    load = f"The crowd (gray) lasts {DURING} s; outside it, the load is {USUAL_LOAD:.0%}."
    scale = 195 / (BEFORE + DURING + AFTER)
    svg = [
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1440 380" font-family="sans-serif">',
        '<rect width="1440" height="380" rx="6" fill="#fff"/><g font-size="12" fill="#222">',
        f'<text x="12" y="22">Pages served, as a share of capacity. {load}</text>',
    ]
    for index, (proxy, color) in enumerate(COLORS.items()):
        svg.append(f'<text x="{760 + 70 * index}" y="22" fill="{color}">{proxy}</text>')
    for index, (title, lines) in enumerate(plots.items()):
        left, bottom = 48 + index // 2 * 232, 190 + index % 2 * 170
        svg.append(f'<text x="{left}" y="{bottom - 136}">{title}</text>')
        gray = f'x="{left + scale * BEFORE:.0f}" y="{bottom - 128}" width="{scale * DURING:.0f}" height="128"'
        svg.append(f'<rect {gray} fill="#eee"/>')
        for percent in (0, 100):
            y = bottom - 1.2 * percent
            svg.append(f'<path d="M{left} {y}h195" stroke="#bbb"/>')
            svg.append(f'<text x="{left - 4}" y="{y + 4}" text-anchor="end">{percent}%</text>')
        for proxy in (it for it in COLORS if it in lines):
            shares = enumerate(lines[proxy])
            points = " ".join(f"{left + scale * (5 * x + 2.5):.0f},{bottom - 120 * y:.0f}" for x, y in shares)
            style = f'fill="none" stroke="{COLORS[proxy]}" stroke-width="2"'
            svg.append(f'<polyline points="{points}" {style}/>')
    return "\n".join([*svg, "</g></svg>\n"])


def autoscale(rung: Cluster) -> bool:
    """Two instances serve 4 pages a second, and each page publishes a job of 200 ms."""
    folder = rung.folder / "shop"
    folder.mkdir()
    (folder / "app.py").write_text(SHOP)
    (folder / "rung.toml").write_text(SHOP_MANIFEST)
    rung.ctl("deploy", str(folder))
    requests = [(at, "/") for at in arrivals([(BEFORE, 2), (90, 40)])]
    visits = asyncio.run(offer(ready(Site("shop.test", balancers(rung))), requests))
    waiting = json.loads(rung.ctl("queue", "ls", "-o", "json"))["queues"][0]["ready"]
    app = json.loads(rung.ctl("app", "show", "shop", "-o", "json"))

    def served(start: int, end: int) -> float:
        period = [it for it in visits if start <= it.at - BEFORE < end]
        return sum(it.status == 200 for it in period) / len(period)

    print("served, per 10 s of the crowd:", *(f"{served(at, at + 10):.0%}" for at in range(0, 90, 10)))
    print(f"from 40 s on: {served(40, 90):.1%}, p95 {p95(visits, BEFORE + 40, BEFORE + 90):.2f} s")
    print(f"at the end: {app['web']['healthy']} instances, {app['workers'][0]['healthy']} workers,")
    print(f"{waiting} waiting jobs")
    return served(40, 90) >= 0.95 and waiting <= 40 * 5


def normal(rung: Cluster, names: list[str]) -> bool:
    """One request in ten takes a second, and the others 20 ms."""
    generator, loads = random.Random(1), {}
    for name in names:
        rate = 0.7 * SERVERS[name].capacity * SERVERS[name].page_ms / (0.1 * 1000 + 0.9 * 20)
        times = arrivals([(60, rate)])
        paths = [(at, f"/?ms={1000 if generator.random() < 0.1 else 20}") for at in times]
        loads[f"{name} at 70%"] = (deploy(rung, name, name), paths)
    results = asyncio.run(offer_all(list(loads.values())))
    polls = asyncio.run(offer(deploy(rung, "node", "polls"), [(0, "/poll?ms=5000")] * 2000))
    for title, visits in zip([*loads, "long polls of 5 s"], [*results, polls], strict=True):
        rejected, left = (sum(it.status == status for it in visits) for status in (503, 0))
        print(f"{title}: {len(visits)} requests, {rejected} rejected, {left} timed out, ", end="")
        print(f"p95 {p95(visits, 0, 60):.2f} s, max {max(it.took for it in visits):.2f} s")
    return all(it.status == 200 for visits in [*results, polls] for it in visits)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("scenario", choices=["crowd", "visits", "autoscale", "normal"])
    parser.add_argument("--binaries", type=Path, default=BIN)
    parser.add_argument("--servers", nargs="+", choices=SERVERS, default=list(SERVERS))
    parser.add_argument("--factors", nargs="+", type=int, default=[3, 10])
    parser.add_argument("--peers", nargs="*", choices=PROXY_PORTS, default=list(PROXY_PORTS))
    parser.add_argument("--plot", type=Path)
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    max_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    plots: Plots = {}
    with cluster(options.binaries, nodes=3) as rung:
        rung.ctl("scale", "lb", "2")
        runs = [(name, factor) for name in options.servers for factor in options.factors]
        if options.scenario == "visits":
            results = [visits(rung, name, factor) for name, factor in runs]
        elif options.scenario == "crowd":
            results = [crowd(rung, name, factor, options.peers, plots) for name, factor in runs]
        else:
            is_normal = options.scenario == "normal"
            results = [normal(rung, options.servers) if is_normal else autoscale(rung)]
    if options.plot:
        options.plot.write_text(plot(plots))
    sys.exit(options.check and not all(results))


if __name__ == "__main__":
    main()
