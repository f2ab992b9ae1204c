#!/usr/bin/env python3
"""Measures a bucket beside SeaweedFS, in turns on one machine, each as one server: PUT and GET of
4 KiB, 1 MiB and 1 GiB. Prints the medians of the rounds, the server's CPU time per request and
its extra memory, and then the time of Rung's listings. Rung syncs every upload. SeaweedFS is
configured to, but version 4.18 ignores that for S3 uploads, which favors it.

  scripts/bench.sh files [--seconds 5] [--rounds 3] [--sizes 4KiB,1MiB,1GiB] [--keys 1000000]

It needs SeaweedFS's `weed` on PATH, for example from conda-forge, and 20 GB in $TMPDIR.
"""

# db_contenders has no annotations.
# mypy: allow-untyped-calls

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import tempfile
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from db_contenders import TICKS, Nodes, note, processor_time, say
from harness import BIN
from seaweed import start_seaweed

BUCKET = "bench"
# The size in bytes, and the number of clients.
SIZES = {"4KiB": (4 << 10, 16), "1MiB": (1 << 20, 16), "1GiB": (1 << 30, 1)}


@dataclass
class Server:
    name: str
    pid: int
    variables: dict[str, str]

    def memory(self) -> float:
        """Resident anonymous memory, in MiB."""
        lines = Path(f"/proc/{self.pid}/status").read_text(encoding="utf-8").splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:")) / 1024


def start_rung(binaries: str, folder: Path, stack: contextlib.ExitStack) -> Server:
    cluster = Nodes(binaries, 1)
    stack.callback(cluster.end)
    (folder / "app").mkdir()
    manifest = f'name = "{BUCKET}"\ndomain = "bench.test"\n[web]\ncommand = "true"\ninstances = 0\n[files]\n'
    (folder / "app/rung.toml").write_text(manifest, encoding="utf-8")
    cluster.ctl("deploy", str(folder / "app"))
    variables = dict(line.split("=", 1) for line in cluster.ctl("files", "env", BUCKET).splitlines())
    return Server("Rung", cluster.nodes["n1"].process.pid, variables)


def load(binaries: str, server: Server, operation: str, **options: object) -> dict[str, float]:
    """Runs files-load, and adds the server's CPU time and peak memory to its report."""
    os.sync()
    command = [f"{binaries}/files-load", operation, *(f"--{name}={it}" for name, it in options.items())]
    ticks, peak = sum(processor_time(server.pid)), server.memory()
    with subprocess.Popen(command, env=server.variables, stdout=subprocess.PIPE) as process:
        while process.returncode is None:
            peak = max(peak, server.memory())
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(0.05)
        output, _ = process.communicate()
    if process.returncode != 0:
        raise SystemExit(f"bench-files: {operation} failed on {server.name}")
    report: dict[str, float] = json.loads(output)
    cpu_ms = (sum(processor_time(server.pid)) - ticks) * 1000 / TICKS / report["requests"]
    return {**report, "rate": report["requests"] / report["seconds"], "cpu_ms": cpu_ms, "peak": peak}


def compare(options: argparse.Namespace, servers: list[Server]) -> None:
    # SeaweedFS creates its volumes at the first upload, which takes seconds.
    for server in servers:
        load(options.rung, server, "put", prefix="warm/", keys=16, bytes=8192, seconds=60)
    idle = {server.name: server.memory() for server in servers}
    say(f"{'':10}{'':10}{'requests/s':>11}{'MiB/s':>8}{'p99 ms':>9}{'CPU ms':>11}{'extra MiB':>10}{'ratio':>7}")
    for label in options.sizes.split(","):
        size, clients = SIZES[label]
        shape = {"bytes": size, "clients": clients, "seconds": options.seconds}
        reports: dict[tuple[str, str], list[dict[str, float]]] = defaultdict(list)
        for number in range(options.rounds):
            for server in servers:
                prefix = f"{label}/{number}/"
                put = load(options.rung, server, "put", prefix=prefix, keys=(2 << 30) // size, **shape)
                get = load(options.rung, server, "get", prefix=prefix, keys=int(put["requests"]), **shape)
                reports["PUT", server.name].append(put)
                reports["GET", server.name].append(get)
        for (operation, name), rounds in sorted(reports.items(), key=lambda it: it[0][0] != "PUT"):
            rate, p99, cpu = (statistics.median(it[key] for it in rounds) for key in ("rate", "p99_ms", "cpu_ms"))
            extra = max(it["peak"] for it in rounds) - idle[name]
            ratio = rate / statistics.median(it["rate"] for it in reports[operation, "SeaweedFS"])
            figures = f"{rate:11.2f}{rate * size / 2**20:8.0f}{p99:9.1f}{cpu:11.3f}{extra:10.0f}{ratio:7.2f}"
            say(f"{operation} {label:6}{name:10}{figures}")


def listings(options: argparse.Namespace) -> None:
    """Times a page in a new bucket, when it has 1,000 keys and when it has many."""
    with contextlib.ExitStack() as stack:
        rung = start_rung(options.rung, Path(stack.enter_context(tempfile.TemporaryDirectory())), stack)
        times = []
        for keys in (1000, options.keys):
            note(f"writing {keys} keys")
            load(options.rung, rung, "put", prefix="list/", keys=keys, clients=128, seconds=840)
            times.append(load(options.rung, rung, "list", prefix="list/", keys=keys, seconds=3)["p50_ms"])
            say(f"Rung lists 1,000 of {keys:,} keys in {times[-1]:.2f} ms ({times[-1] / times[0]:.2f} times)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--bin", dest="rung", default=str(BIN))
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--rounds", type=int, default=3, help="0 skips the comparison")
    parser.add_argument("--sizes", default=",".join(SIZES))
    parser.add_argument("--keys", type=int, default=1_000_000, help="for the listing; 0 skips it")
    options = parser.parse_args()
    if options.rounds:
        if not shutil.which("weed"):
            parser.error("weed is not on PATH; install the conda-forge package seaweedfs")
        with contextlib.ExitStack() as stack:
            folders = [Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in range(2)]
            compare(options, [start_rung(options.rung, folders[0], stack), Server("SeaweedFS", *start_seaweed(folders[1], stack))])
    if options.keys:
        listings(options)


if __name__ == "__main__":
    main()
