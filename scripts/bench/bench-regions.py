#!/usr/bin/python3
"""Measures pages in distant data centers, a move of the app's home, and its loss.

    scripts/bench.sh regions [--bin target/release] [--dcs east east east west west]

A page makes ten SQL reads, and a write adds one update. Times are medians at the load balancer
of each data center. Needs root, postgresql and python3-psycopg.
"""

import argparse
import http.client
import itertools
import shutil
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
from harness import BIN, Cluster, cluster, wait_for

APPS = {
    "embedded": "[db]\n[queue]",
    "postgresql": '[db]\nengine = "postgres"\n[queue]',
    "nearest": 'serve = "nearest"\n[db]\n[queue]',
}
SAMPLES = 9
# The app of each acknowledged write.
acknowledged: list[str] = []


def deploy(rung: Cluster, app: str) -> None:
    folder = rung.folder / app
    folder.mkdir()
    shutil.copy(Path(__file__).with_name("regions_app.py"), folder / "app.py")
    web = '[web]\ncommand = "exec /usr/bin/python3 app.py"\ninstances = 3'
    (folder / "rung.toml").write_text(f'name = "{app}"\ndomain = "{app}.test"\n{web}\n{APPS[app]}')
    rung.ctl("deploy", str(folder))
    with psycopg.connect(rung.ctl("db", "url", app).strip()) as db:
        db.execute("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")


def request_ms(address: str, app: str, path: str) -> float:
    """Infinite if the request fails."""
    began, server = time.monotonic(), http.client.HTTPConnection(address, 8080, timeout=30)
    server.request("GET" if path == "large" else "POST", f"/{path}", None, {"Host": f"{app}.test"})
    response = server.getresponse()
    response.read()
    server.close()
    if path == "write" and response.status == 200:
        acknowledged.append(app)
    return (time.monotonic() - began) * 1000 if response.status == 200 else float("inf")


def homes(rung: Cluster) -> dict[str, str]:
    """The home of each app. Empty until every database's primary is at its live home."""
    status = rung.status()
    dcs = {node["name"]: node["dc"] for node in status["nodes"] if node["state"] == "alive"}
    primaries = {shard["database"]: dcs.get(shard["primary"]) for shard in status["db"]}
    found = {app["name"]: app.get("home", "") for app in status["apps"]}
    return found if all(primaries[app] == home for app, home in found.items()) else {}


def report(rung: Cluster, balancers: dict[str, str]) -> None:
    for app, home in homes(rung).items():
        for path in ["page", "write", "large"][: 3 if app == "embedded" else 2]:
            times = [
                f"{dc} {statistics.median(request_ms(at, app, path) for _ in range(SAMPLES)):.0f}"
                for dc, at in balancers.items()
            ]
            print(f"  {app}, at home in {home}, {path}: {', '.join(times)} ms", flush=True)


def under_load(rung: Cluster, balancers: dict[str, str], app: str, *command: str) -> None:
    with ThreadPoolExecutor(1 + len(balancers)) as pool:
        change = pool.submit(rung.ctl, *command)

        def visit(address: str) -> list[float]:
            times = [request_ms(address, app, "write") for _ in iter(change.done, True)]
            return times + [request_ms(address, app, "write") for _ in range(3)]

        times = [ms for some in pool.map(visit, balancers.values()) for ms in some]
        change.result()
    print(f"ctl {' '.join(command)}: {times.count(float('inf'))} of {len(times)} writes failed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=BIN)
    parser.add_argument("--dcs", nargs="+", default=["east", "west", "north"], help="of each node")
    parser.add_argument("--apart", type=int, default=80, metavar="MS", help="the round trip")
    options = parser.parse_args()
    with cluster(options.bin, nodes=0) as rung:
        dcs = {rung.add_node("--dc", dc, "--simulate-links"): dc for dc in options.dcs}
        balancers = {dc: node.address for node, dc in dcs.items()}
        wait_for("the roles to be placed", rung.is_settled)
        rung.ctl("scale", "lb", str(len(dcs)))
        for app in APPS:
            deploy(rung, app)
        wait_for("three replicas of each store", lambda: rung.ctl("can-lose", "1"))
        for pair in itertools.combinations(balancers, 2):
            rung.ctl("chaos", "link", *pair, "--delay", f"{options.apart // 2}ms", "--for", "20m")
        wait_for("the homes", lambda: homes(rung))
        report(rung, balancers)
        last = options.dcs[-1]
        for app in ["embedded", "postgresql"]:
            for dc in (dc for dc in [options.dcs[0], last] if dc != homes(rung).get(app)):
                under_load(rung, balancers, app, "app", "home", app, dc)
            under_load(rung, balancers, app, "promote", "n1", "--database", app)
            rung.ctl("rebalance", "unpin")
            wait_for("the homes", lambda: homes(rung))
        if len(balancers) > 2:
            wait_for(f"{last} to be expendable", lambda: rung.ctl("can-lose", last))
            for node in (node for node, dc in dcs.items() if dc == last):
                node.kill()
            began = time.monotonic()
            wait_for("new homes", lambda: (now := homes(rung)) and last not in now.values())
            print(f"{time.monotonic() - began:.0f} s after the loss of {last}:")
            del balancers[last]
            report(rung, balancers)
        for app in APPS:
            with psycopg.connect(rung.ctl("db", "url", app).strip()) as db:
                [(stored,)] = db.execute("SELECT n FROM counter")
            print(f"{app}: {acknowledged.count(app)} writes acknowledged, {stored} stored")


if __name__ == "__main__":
    main()
