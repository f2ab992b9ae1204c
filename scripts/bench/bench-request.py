#!/usr/bin/python3
"""Measures the CPU time of a whole request, on three nodes and on the stack that Rung replaces.

    scripts/bench.sh request [--bin target/release OTHER_BUILD] [--rates 17 200 inf]

The app has the request mix of docs/how-to/plan-capacity.md without uploads, which the other stack
has no store for. Idle time and PostgreSQL's servers count, but the app's own CPU time and memory
do not. The contenders take turns, and the others are idle meanwhile. The primaries and the cache
are on n1. Needs root, linux-perf, nginx, pgbouncer, postgresql, redis-server,
rabbitmq-server, python3-psycopg and python3-pika, and TMPDIR on a real disk.
"""

import argparse
import contextlib
import itertools
import os
import re
import statistics
import sys
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from harness import BIN, cluster, record, require
from one_site import (
    ROWS_PER_MIB,
    SETTLE_SECONDS,
    Load,
    balancers,
    create_site,
    descendants,
    pin_primaries,
)
from peer_stack import stack
from switches import count_switches, servers

WARMUP_SECONDS = 3
TICK_NS = 10**9 // os.sysconf("SC_CLK_TCK")
ENGINES = ["embedded", "postgres"]


@dataclass
class Contender:
    name: str
    balancers: list[str]
    pids: list[int]
    # The children of a node are the app, except for PostgreSQL.
    with_children: bool

    def processes(self) -> list[int]:
        if self.with_children:
            return [child for root in self.pids for child in descendants(root)]
        return servers(self.pids)

    def cpu(self) -> Counter[tuple[int, str]]:
        """Nanoseconds by process and thread name. Threads that have exited count as "other"."""
        times: Counter[tuple[int, str]] = Counter()
        for pid in self.processes():
            with contextlib.suppress(OSError):
                times[pid, "other"] = time.clock_gettime_ns(~pid << 3 | 2)
                # Keeps the time of a PostgreSQL process that has exited in the sum.
                fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
                times[pid, "other"] += (int(fields[13]) + int(fields[14])) * TICK_NS
                for thread in Path(f"/proc/{pid}/task").iterdir():
                    named = thread.parent.parent if self.with_children else thread
                    name = re.sub(r"-?\d*\n", "", (named / "comm").read_text())
                    # The core runtime's threads change their name around blocking work.
                    name = name.replace("rung-pool", "rung-core")
                    used = int((thread / "schedstat").read_text().split()[0])
                    times[pid, name] += used
                    times[pid, "other"] -= used
        return times

    def memory_mib(self) -> float:
        """The proportional set size, which counts shared pages once."""
        texts = (Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in self.processes())
        return sum(int(re.findall(r"Pss: +(\d+)", text)[0]) for text in texts) / 1024


@dataclass
class Sample:
    rate: float
    p99_ms: float
    # Context switches per request, voluntary or not.
    switches: float
    # Milliseconds per request, by process and thread name.
    costs: dict[tuple[int, str], float]

    @property
    def cost(self) -> float:
        return sum(self.costs.values())


def measure(it: Contender, rate: float, seconds: int) -> Sample:
    load = Load(rate)
    load.balancers = it.balancers
    with load.running():
        time.sleep(WARMUP_SECONDS)
        with count_switches(it.processes()) as switches:
            first, used = len(load.latencies), it.cpu()
            time.sleep(seconds)
            times, before, used = sorted(load.latencies[first:]), used, it.cpu()
    if load.failures:
        sys.exit(f"{it.name}: {len(load.failures)} requests failed")
    used.subtract(before)
    costs = {key: ns / 1e6 / len(times) for key, ns in used.items()}
    return Sample(len(times) / seconds, times[len(times) * 99 // 100] * 1000, switches.total / len(times), costs)


def report(it: Contender, samples: list[Sample]) -> None:
    median = sorted(samples, key=lambda sample: sample.cost)[len(samples) // 2]
    p99 = statistics.median(sample.p99_ms for sample in samples)
    print(
        f"  {it.name}: {median.rate:.0f}/s, {median.cost:.2f} ms of CPU time and {median.switches:.0f} switches each "
        f"({1000 / median.cost:.0f} per CPU second), p99 {p99:.0f} ms, {it.memory_mib():.0f} MiB"
    )
    names = {name for _, name in median.costs}
    parts = [(sum(ms for key, ms in median.costs.items() if key[1] == of), of) for of in names]
    print("   ", ", ".join(f"{of} {ms:.2f}" for ms, of in sorted(parts)[::-1] if abs(ms) >= 0.01))


def record_engines(measurement: str, contenders: list[Contender], costs: list[float]) -> None:
    peer = {"separate servers": costs[-1]} if contenders[-1].with_children else {}
    for it, cost in zip(contenders, costs):
        if not it.with_children:
            engine = "Embedded" if it.name.endswith("embedded") else "PostgreSQL"
            record(f"{engine} engine, {measurement}", {"Rung": cost, **peer}, is_cost=True)


def compare_builds(engines: list[str], builds: list[Path], costs: list[float], switches: list[float]) -> None:
    for number, engine in enumerate(engines):
        first = number * len(builds)
        for other, build in enumerate(builds[1:], first + 1):
            print(
                f"  {engine}: {builds[0]} takes {costs[first] / costs[other]:.2f} of the CPU time "
                f"and {switches[first] / switches[other]:.2f} of the switches of {build}"
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, nargs="+", default=[BIN])
    parser.add_argument("--engines", nargs="+", choices=ENGINES, default=ENGINES)
    parser.add_argument("--rates", type=float, nargs="+", default=[17, float("inf")])
    parser.add_argument("--seconds", type=int, default=15, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mib", type=int, default=16, help="of the database")
    parser.add_argument("--no-stack", action="store_true", help="compare only builds of Rung")
    options = parser.parse_args()
    require("linux-perf")
    rows, contenders = options.mib * ROWS_PER_MIB, []
    with contextlib.ExitStack() as cleanup:
        for engine, binaries in itertools.product(options.engines, options.bin):
            rung = cleanup.enter_context(cluster(binaries, nodes=3))
            rung.ctl("role", "add", "n1", "cache")
            create_site(rung, 1, rows, uploads=False, engine=engine)
            pin_primaries(rung)
            pids = [node.process.pid for node in rung.nodes]
            contenders.append(Contender(f"{binaries}, {engine}", balancers(rung), pids, False))
        if not options.no_stack:
            address, pids = cleanup.enter_context(stack(rows))
            contenders.append(Contender("nginx and the others", [address], pids, True))
        for it in contenders:
            measure(it, float("inf"), 1)
        time.sleep(SETTLE_SECONDS)
        before = [it.cpu() for it in contenders]
        time.sleep(options.seconds)
        idle = [(it.cpu().total() - was.total()) / options.seconds / 1e7 for it, was in zip(contenders, before)]
        for it, percent in zip(contenders, idle):
            print(f"{it.name} idle: {percent:.1f}% of a core")
        record_engines("idle: % of a core", contenders, idle)
        for rate in options.rates:
            print(f"offered rate: {rate:.0f}", flush=True)
            rounds = [
                [measure(it, rate, options.seconds) for it in contenders]
                for _ in range(options.rounds)
            ]
            for it, samples in zip(contenders, zip(*rounds)):
                report(it, list(samples))
            costs = [statistics.median(sample.cost for sample in samples) for samples in zip(*rounds)]
            load = "saturated" if rate == float("inf") else f"{rate:.0f} a second"
            record_engines(f"{load}: CPU ms each", contenders, costs)
            switches = [statistics.median(sample.switches for sample in samples) for samples in zip(*rounds)]
            record_engines(f"{load}: context switches each", contenders, switches)
            compare_builds(options.engines, options.bin, costs, switches)
        record_engines("memory: MiB", contenders, [it.memory_mib() for it in contenders])


if __name__ == "__main__":
    main()
