#!/usr/bin/env python3
"""Checks that a cluster stays stable while 60 processes spin.

Five nodes run examples/photos on PostgreSQL under light traffic, and a new release is deployed
meanwhile. Exits with 1 if a leader or the primary changes, a node is declared down or exits,
a request fails, or the deploy fails.
"""

import argparse
import http.client
import json
import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

from harness import BIN, ROOT, Cluster, CtlError, cluster, wait_for

NODES = range(1, 6)
CLIENTS = 2
SETUP_TIMEOUT = 300
SPIN_MANIFEST = """name = "spin"
domain = "spin.test"
[web]
command = "python3 spinners.py"
instances = 1
health = "/up"
"""


def request(rung: Cluster, method: str, host: str, path: str, body: str | None = None) -> str | None:
    """Returns what went wrong, if anything."""
    with closing(http.client.HTTPConnection(rung.nodes[0].address, 8080, timeout=60)) as connection:
        try:
            connection.request(
                method, path, body, {"Host": host, "Content-Type": "application/json"}
            )
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            return f"{method} {path}: {error!r}"
    return None if response.status < 300 else f"{method} {path}: {response.status} {text[:200]!r}"


def log_lines(rung: Cluster) -> list[str]:
    lines = (line for node in rung.nodes for line in node.log.read_text().splitlines())
    return [line for line in lines if line.startswith("{") and line.endswith("}")]


def is_settled(rung: Cluster) -> bool:
    status = rung.status()
    alive = [node for node in status["nodes"] if node["state"] == "alive"]
    voters = [node for node in alive if node["control"] != "follower"]
    roles = status["cluster"]["roles"].values()
    replicas = (replica for shard in status["db"] for replica in shard["replicas"])
    return (
        (len(alive), len(voters)) == (len(NODES), 3)
        and alive[0] not in voters
        and all(role["have"] >= role["want"] for role in roles)
        and all(len(shard["replicas"]) >= 2 for shard in status["db"])
        and all(replica["state"] == "serving" and replica["votes"] for replica in replicas)
    )


def primary_epoch(rung: Cluster) -> int:
    wait_for("a primary", lambda: any(shard["primary"] for shard in rung.status()["db"]))
    return max(int(shard["epoch"]) for shard in rung.status()["db"])


def deploy(rung: Cluster, program: Path, manifest: str) -> str | None:
    """Returns what went wrong, if anything."""
    folder = rung.folder / program.stem
    folder.mkdir(exist_ok=True)
    shutil.copy(program, folder)
    (folder / "rung.toml").write_text(manifest)
    try:
        rung.ctl("deploy", str(folder))
    except CtlError as error:
        return str(error)
    return None


def traffic(rung: Cluster, person: int, end: float) -> list[tuple[float, str | None]]:
    """Writes and reads a row until `end`. Returns each request's latency and error."""
    place = {"streetAddress": "1 Main Street", "city": "Rome", "state": "NY", "postalCode": 13440}
    row = {"id": person, "firstName": "A", "lastName": "B", "address": place, "phoneNumbers": []}
    results: list[tuple[float, str | None]] = []
    while True:
        for method, body in (("PUT", json.dumps(row)), ("GET", None)):
            started = time.monotonic()
            error = request(rung, method, "photos.test", f"/people/{person}", body)
            results.append((time.monotonic() - started, error))
        if time.monotonic() > end:
            return results
        time.sleep(0.2)


def measure(rung: Cluster, seconds: int, spinners: str, cleanup: ExitStack) -> bool:
    """Prints the figures and returns whether the cluster was stable."""
    script = ROOT / "scripts/bench/spinners.py"
    photos = (ROOT / "examples/photos/rung.toml").read_text()
    photos = photos.replace("[db]\n", '[db]\nengine = "postgres"\n')
    apps = [(BIN / "photos", photos)] + [(script, SPIN_MANIFEST)] * (spinners == "inside")
    for program, manifest in apps:
        if error := deploy(rung, program, manifest):
            sys.exit(f"could not deploy {program.name}: {error}")
    wait_for("the replicas", lambda: is_settled(rung), SETUP_TIMEOUT)
    wait_for("the site", lambda: not any(error for _, error in traffic(rung, 1, 0)))
    epoch, earlier = primary_epoch(rung), set(log_lines(rung))

    print(f"60 processes spin {spinners} Rung for {seconds} s ...", file=sys.stderr)
    end = time.monotonic() + seconds
    if spinners == "outside":
        parent = cleanup.enter_context(subprocess.Popen([sys.executable, script, str(seconds)]))
        cleanup.callback(parent.kill)
    elif error := request(rung, "POST", "spin.test", f"/{seconds}"):
        sys.exit(f"could not start the spinners: {error}")
    pool = ThreadPoolExecutor()
    clients = [pool.submit(traffic, rung, person + 1, end) for person in range(CLIENTS)]
    time.sleep(seconds / 10)
    runnable = Path("/proc/loadavg").read_text().split()[3].split("/")[0]
    started = time.monotonic()
    deploy_error = deploy(rung, BIN / "photos", photos + '\n[env]\nRELEASE = "2"\n')
    deployed = time.monotonic()
    results = [result for client in clients for result in client.result()]

    events = [json.loads(line)["fields"] for line in log_lines(rung) if line not in earlier]
    elected = [event["group"] for event in events if event.get("message") == "elected leader"]
    errors = [error for _, error in results if error]
    problems = {
        "control leader changes": elected.count("control"),
        "other leader changes": len(elected) - elected.count("control"),
        "primary changes": primary_epoch(rung) - epoch,
        "nodes declared down": len({it["name"] for it in events if it.get("state") == "down"}),
        "nodes exited": sum(node.process.poll() is not None for node in rung.nodes),
        "failed requests": len(errors),
        "failed deploys": int(deploy_error is not None),
    }
    latencies = sorted(round(latency * 1000) for latency, _ in results)
    median, p99 = latencies[len(latencies) // 2], latencies[len(latencies) * 99 // 100]
    when = "under load" if deployed < end else "finished after the spinners"
    figures = {
        "runnable threads": f"{runnable} on {os.cpu_count()} CPUs",
        "requests": f"{len(results)}, median {median} ms, p99 {p99} ms",
        "deploy": f"{deployed - started:.0f} s, {when}",
    }
    for name, value in (figures | problems).items():
        print(f"{name:24}{value}")
    for error in filter(None, [*errors[:5], deploy_error]):
        print(error, file=sys.stderr)
    return not any(problems.values())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=300)
    parser.add_argument("--spinners", choices=["inside", "outside"], default="inside")
    options = parser.parse_args()
    with cluster(BIN, nodes=0) as rung, ExitStack() as cleanup:
        for node in NODES:
            rung.add_node("--dc", "east" if node % 2 else "west")
        wait_for("all nodes", lambda: is_settled(rung), SETUP_TIMEOUT)
        return 0 if measure(rung, options.seconds, options.spinners, cleanup) else 1


if __name__ == "__main__":
    sys.exit(main())
