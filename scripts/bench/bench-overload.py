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
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

BIN = Path(os.environ["RUNG_BIN"]).resolve()
ROOT = Path(__file__).resolve().parents[2]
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


def address(node: int) -> str:
    return f"127.0.60.{10 + node}"


def wait_for(what: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + SETUP_TIMEOUT
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.5)


def request(method: str, host: str, path: str, body: str | None = None) -> str | None:
    """Returns what went wrong, if anything."""
    with closing(http.client.HTTPConnection(address(1), 8080, timeout=60)) as connection:
        try:
            connection.request(
                method, path, body, {"Host": host, "Content-Type": "application/json"}
            )
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            return f"{method} {path}: {error!r}"
    return None if response.status < 300 else f"{method} {path}: {response.status} {text[:200]!r}"


class Cluster:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        self.start_node(1)
        wait_for("n1", self.status)
        token = self.directory / "token"
        token.write_text(self.ctl("token", "create", "--uses", str(len(NODES))).stdout)
        for node in NODES[1:]:
            self.start_node(node, "--join", f"{address(1)}:7400", "--token-file", str(token))
        wait_for("all nodes", self.is_settled)

    def start_node(self, node: int, *arguments: str) -> None:
        command = ["setpriv", "--pdeathsig", "KILL", str(BIN / "rungd"), *arguments]
        command += ["--data", str(self.directory / f"n{node}"), "--name", f"n{node}"]
        command += ["--bind", address(node), "--dc", "east" if node % 2 else "west"]
        with self.log(node).open("wb") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        self.processes.append(process)

    def stop(self) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            try:
                process.wait(40)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def log(self, node: int) -> Path:
        return self.directory / f"n{node}.log"

    def events(self) -> list[str]:
        lines = (line for node in NODES for line in self.log(node).read_text().splitlines())
        return [line for line in lines if line.startswith("{") and line.endswith("}")]

    def ctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [str(BIN / "ctl"), "--data", str(self.directory / "n1"), *arguments]
        return subprocess.run(command, check=False, capture_output=True, text=True, timeout=900)

    def status(self) -> Any:
        return json.loads(self.ctl("status", "-o", "json").stdout or "null")

    def is_settled(self) -> bool:
        status = self.status()
        if not status:
            return False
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

    def primary_epoch(self) -> int:
        wait_for("a primary", lambda: any(shard["primary"] for shard in self.status()["db"]))
        return max(int(shard["epoch"]) for shard in self.status()["db"])

    def deploy(self, program: Path, manifest: str) -> str | None:
        """Returns what went wrong, if anything."""
        folder = self.directory / program.stem
        folder.mkdir(exist_ok=True)
        shutil.copy(program, folder)
        (folder / "rung.toml").write_text(manifest)
        result = self.ctl("deploy", str(folder))
        return result.stderr if result.returncode else None


def traffic(person: int, end: float) -> list[tuple[float, str | None]]:
    """Writes and reads a row until `end`. Returns each request's latency and error."""
    place = {"streetAddress": "1 Main Street", "city": "Rome", "state": "NY", "postalCode": 13440}
    row = {"id": person, "firstName": "A", "lastName": "B", "address": place, "phoneNumbers": []}
    results: list[tuple[float, str | None]] = []
    while True:
        for method, body in (("PUT", json.dumps(row)), ("GET", None)):
            started = time.monotonic()
            error = request(method, "photos.test", f"/people/{person}", body)
            results.append((time.monotonic() - started, error))
        if time.monotonic() > end:
            return results
        time.sleep(0.2)


def measure(cluster: Cluster, seconds: int, spinners: str, cleanup: ExitStack) -> bool:
    """Prints the figures and returns whether the cluster was stable."""
    script = ROOT / "scripts/bench/spinners.py"
    photos = (ROOT / "examples/photos/rung.toml").read_text()
    photos = photos.replace("[db]\n", '[db]\nengine = "postgres"\n')
    apps = [(BIN / "photos", photos)] + [(script, SPIN_MANIFEST)] * (spinners == "inside")
    for program, manifest in apps:
        if error := cluster.deploy(program, manifest):
            sys.exit(f"could not deploy {program.name}: {error}")
    wait_for("the replicas", cluster.is_settled)
    wait_for("the site", lambda: not any(error for _, error in traffic(1, 0)))
    epoch, earlier = cluster.primary_epoch(), set(cluster.events())

    print(f"60 processes spin {spinners} Rung for {seconds} s ...", file=sys.stderr)
    end = time.monotonic() + seconds
    if spinners == "outside":
        parent = cleanup.enter_context(subprocess.Popen([sys.executable, script, str(seconds)]))
        cleanup.callback(parent.kill)
    elif error := request("POST", "spin.test", f"/{seconds}"):
        sys.exit(f"could not start the spinners: {error}")
    pool = ThreadPoolExecutor()
    clients = [pool.submit(traffic, person + 1, end) for person in range(CLIENTS)]
    time.sleep(seconds / 10)
    runnable = Path("/proc/loadavg").read_text().split()[3].split("/")[0]
    started = time.monotonic()
    deploy_error = cluster.deploy(BIN / "photos", photos + '\n[env]\nRELEASE = "2"\n')
    deployed = time.monotonic()
    results = [result for client in clients for result in client.result()]

    events = [json.loads(line)["fields"] for line in cluster.events() if line not in earlier]
    elected = [event["group"] for event in events if event.get("message") == "elected leader"]
    errors = [error for _, error in results if error]
    problems = {
        "control leader changes": elected.count("control"),
        "other leader changes": len(elected) - elected.count("control"),
        "primary changes": cluster.primary_epoch() - epoch,
        "nodes declared down": len({it["name"] for it in events if it.get("state") == "down"}),
        "nodes exited": sum(process.poll() is not None for process in cluster.processes),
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
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    cluster = Cluster(Path(tempfile.mkdtemp(prefix="rung-overload-")))
    # Apps run as other users and must be able to traverse it.
    cluster.directory.chmod(0o711)
    is_stable = False
    try:
        with ExitStack() as cleanup:
            cleanup.callback(cluster.stop)
            cluster.start()
            is_stable = measure(cluster, options.seconds, options.spinners, cleanup)
    finally:
        if is_stable:
            shutil.rmtree(cluster.directory)
        else:
            print(f"the nodes' logs are in {cluster.directory}", file=sys.stderr)
    return 0 if is_stable else 1


if __name__ == "__main__":
    sys.exit(main())
