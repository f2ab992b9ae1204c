#!/usr/bin/env python3
"""Compares the memory and CPU of idle nodes of two builds.

BEFORE and AFTER are directories with rungd and ctl, built with the same profile. A cluster of
each runs at the same time, so that both see the same noise. The figures are those of rungd alone,
for the node that uses the most and on average. Run it on an otherwise idle machine.
"""

import argparse
import contextlib
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import mean


class Cluster:
    def __init__(self, binaries: Path, place: Path, network: str) -> None:
        self.place, self.network = place, network
        self.nodes: list[subprocess.Popen[bytes]] = []
        place.mkdir()
        # Apps start through rungd as other users, who may not be able to read the original.
        for program in ("rungd", "ctl"):
            shutil.copy(binaries / program, place)

    def ctl(self, node: int, *arguments: str) -> str:
        command = [str(self.place / "ctl"), "--data", str(self.place / f"n{node}"), *arguments]
        return subprocess.run(command, check=True, capture_output=True, text=True, timeout=600).stdout

    def add_node(self) -> None:
        number = len(self.nodes) + 1
        command = [str(self.place / "rungd"), "--data", str(self.place / f"n{number}")]
        command += ["--name", f"n{number}", "--bind", f"{self.network}{number}"]
        if number > 1:
            token = self.place / "token"
            token.write_text(self.ctl(1, "token", "create"))
            command += ["--join", f"{self.network}1:7400", "--token-file", str(token)]
        log = self.place / f"n{number}.log"
        with log.open("wb") as output:
            self.nodes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output))
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline and self.nodes[-1].poll() is None:
            with contextlib.suppress(subprocess.CalledProcessError):
                self.ctl(number, "status")
                return
            time.sleep(0.1)
        sys.exit(f"n{number} did not start:\n{log.read_text()}")

    def stop(self) -> None:
        for node in self.nodes:
            node.terminate()
        for node in self.nodes:
            try:
                node.wait(40)
            except subprocess.TimeoutExpired:
                node.kill()


@contextlib.contextmanager
def running(binaries: Path, place: Path, network: str, options: argparse.Namespace) -> Iterator[Cluster]:
    cluster = Cluster(binaries, place, network)
    try:
        for _ in range(options.nodes):
            cluster.add_node()
        if options.app:
            cluster.ctl(1, "deploy", options.app)
        yield cluster
    finally:
        cluster.stop()


def cpu_seconds(pid: int) -> float:
    """The CPU time of all threads, including those that have exited, with nanosecond resolution."""
    # Linux encodes the clock of clock_getcpuclockid(3) like this.
    return time.clock_gettime(~pid << 3 | 2)


def memory_mib(pid: int, field: str) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) / 1024


def measure(clusters: list[Cluster], seconds: float) -> dict[str, list[list[float]]]:
    """For each figure, its value for each node of each cluster."""
    pids = [[node.pid for node in cluster.nodes] for cluster in clusters]
    began = {pid: cpu_seconds(pid) for nodes in pids for pid in nodes}
    time.sleep(seconds)
    return {
        "CPU, % of a core": [[100 * (cpu_seconds(pid) - began[pid]) / seconds for pid in nodes] for nodes in pids],
        "resident, MiB": [[memory_mib(pid, "VmRSS") for pid in nodes] for nodes in pids],
        "anonymous, MiB": [[memory_mib(pid, "RssAnon") for pid in nodes] for nodes in pids],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", type=Path, metavar="BEFORE")
    parser.add_argument("after", type=Path, metavar="AFTER")
    parser.add_argument("--nodes", type=int, default=1, choices=range(1, 10), help="in each cluster (default: 1)")
    parser.add_argument("--app", metavar="DIR", help="an app to deploy to both clusters")
    parser.add_argument("--warmup", type=float, default=30, metavar="SECONDS", help="default: 30")
    parser.add_argument("--seconds", type=float, default=120, help="length of the measurement (default: 120)")
    parser.add_argument("--network", default="127.0.52", help="first three bytes of the nodes' loopback addresses")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        place = Path(directory)
        place.chmod(0o755)
        with (
            running(options.before, place / "before", f"{options.network}.1", options) as before,
            running(options.after, place / "after", f"{options.network}.2", options) as after,
        ):
            time.sleep(options.warmup)
            figures = measure([before, after], options.seconds)
    print(f"{'':26}{'before':>9}{'after':>9}{'change':>9}")
    for name, (old, new) in figures.items():
        rows = [("max", max(old), max(new)), ("mean", mean(old), mean(new))]
        for label, first, second in rows[: options.nodes]:
            print(f"{name:20}{label:6}{first:9.3f}{second:9.3f}{second - first:+9.3f}")


if __name__ == "__main__":
    main()
