"""Starts, controls and measures local nodes for benchmarks and checks.

    with cluster(Path("target/release"), nodes=3) as rung:
        rung.ctl("deploy", "examples/notes-python")
        print(rung.nodes[0].cpu_seconds())

Each cluster has its own loopback network and temporary directory. Its nodes exit with the script.
"""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
BIN = Path(os.environ.get("RUNG_BIN") or ROOT / "target/release").resolve()
# The same networks and lease port as in tests/src/network.rs, so scripts can run beside tests.
NETWORKS = range(100, 250)
LEASE_PORT = 7399
CTL_TIMEOUT_SECONDS = 600
STOP_TIMEOUT_SECONDS = 40


class CtlError(Exception):
    """`ctl` exited with an error."""


def wait_for(what: str, condition: Callable[[], object], seconds: float = 120) -> None:
    """Polls a condition. A failed `ctl` command counts as false."""
    deadline, last_error = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except CtlError as error:
            last_error = f": {error}"
        time.sleep(0.1)
    sys.exit(f"timed out after {seconds} s waiting for {what}{last_error}")


def require(*packages: str) -> None:
    """Exits unless these Debian packages are installed."""
    query = ["dpkg-query", "-Wf", "${Package} ${db:Status-Status}\n", *packages]
    if shutil.which(query[0]):
        lines = subprocess.run(query, check=False, capture_output=True, text=True).stdout.splitlines()
        if missing := [it for it in packages if f"{it} installed" not in lines]:
            sys.exit(f"packages are missing; run: apt-get install {' '.join(missing)}")


def record(measurement: str, values: dict[str, float], *, is_cost: bool = False) -> None:
    """Passes a row to `headline.py`, if that runs the script. Of a cost, less is better."""
    if path := os.environ.get("RUNG_RESULTS"):
        with open(path, "a", encoding="utf-8") as file:
            print(json.dumps([measurement, values, is_cost]), file=file)


def cpu_seconds(pid: int) -> float:
    """The CPU time of all threads of a process, including those that have exited."""
    # Linux encodes the clock of clock_getcpuclockid(3) like this.
    return time.clock_gettime(~pid << 3 | 2)


class Node:
    def __init__(self, folder: Path, name: str, address: str, options: Sequence[str], prefix: Sequence[str] = ()) -> None:
        self.folder, self.name, self.address, self.prefix = folder, name, address, prefix
        self.data, self.log = folder / name, folder / f"{name}.log"
        self.start("--name", name, "--bind", address, *options)

    def start(self, *options: str) -> None:
        """Starts the node on its data directory, and waits until it responds."""
        command = [*self.prefix, "setpriv", "--pdeathsig", "KILL", str(self.folder / "rungd")]
        command += ["--data", str(self.data), *options]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        wait_for(self.name, lambda: self.process.poll() is not None or self.ctl("status"))
        if self.process.poll() is not None:
            sys.exit(f"{self.name} did not start:\n{self.log.read_text()}")

    def stop(self) -> None:
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(STOP_TIMEOUT_SECONDS)
        self.kill()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def ctl(self, *arguments: str) -> str:
        command = [str(self.folder / "ctl"), "--data", str(self.data), *arguments]
        result = subprocess.run(
            command, check=False, capture_output=True, text=True, timeout=CTL_TIMEOUT_SECONDS
        )
        if result.returncode:
            raise CtlError(f"ctl {' '.join(arguments)}: {result.stderr}")
        return result.stdout

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.process.pid)

    def memory_mib(self, field: str = "VmRSS") -> float:
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) / 1024


class Cluster:
    def __init__(self, folder: Path, network: str) -> None:
        self.folder, self.network = folder, network
        self.nodes: list[Node] = []

    def ctl(self, *arguments: str) -> str:
        """Runs `ctl` through the first node."""
        return self.nodes[0].ctl(*arguments)

    def status(self) -> Any:
        return json.loads(self.ctl("status", "-o", "json"))

    def add_node(self, *options: str, address: str = "", prefix: Sequence[str] = ()) -> Node:
        """`prefix` is a command that runs the node, for example in a network namespace."""
        if self.nodes:
            token = self.folder / "token"
            token.touch(0o600)
            token.write_text(self.ctl("token", "create"))
            options += ("--join", f"{self.nodes[0].address}:7400", "--token-file", str(token))
        number = len(self.nodes) + 1
        address = address or f"{self.network}.{10 + number}"
        self.nodes.append(Node(self.folder, f"n{number}", address, options, prefix))
        return self.nodes[-1]

    def is_settled(self) -> bool:
        status = self.status()
        alive = sum(node["state"] == "alive" for node in status["nodes"])
        roles = status["cluster"]["roles"].values()
        return alive == len(self.nodes) and all(role["have"] >= role["want"] for role in roles)


def lease_network() -> socket.socket:
    for number in NETWORKS:
        with contextlib.suppress(OSError):
            return socket.create_server((f"127.0.{number}.1", LEASE_PORT))
    sys.exit("no loopback network is free")


@contextlib.contextmanager
def cluster(binaries: Path, nodes: int = 1, options: Sequence[str] = ()) -> Iterator[Cluster]:
    """Runs a cluster of the `rungd` in `binaries`, with these options for each node."""
    with lease_network() as lease, tempfile.TemporaryDirectory(prefix="rung-") as folder:
        # Apps start through rungd as other users, who may not be able to read the original.
        Path(folder).chmod(0o755)
        for program in ("rungd", "ctl"):
            shutil.copy(binaries / program, folder)
        started = Cluster(Path(folder), lease.getsockname()[0].removesuffix(".1"))
        try:
            for _ in range(nodes):
                started.add_node(*options)
            if nodes:
                wait_for("the roles to be placed", started.is_settled)
            yield started
        finally:
            for node in reversed(started.nodes):
                node.stop()
