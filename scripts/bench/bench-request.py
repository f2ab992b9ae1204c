#!/usr/bin/python3
"""Measures the CPU time of a whole request, on three nodes and on the stacks that Rung replaces.

    scripts/bench.sh request [--bin target/release OTHER_BUILD] [--rates 17 200 inf writes]

The app, site-load, has the request mix of docs/how-to/plan-capacity.md without uploads, which the other
stacks have no store for. Idle time and PostgreSQL's servers count, but the app's own CPU time and memory
do not. The contenders take turns, and the others are idle meanwhile. The primaries and the cache
are on n1. With the rate `writes`, each request is one write of the mix, so that commits share syncs.
Those are counted on the whole machine; the counts for each request are those of the servers.
Needs root, and TMPDIR on a real disk.
"""

import argparse
import contextlib
import itertools
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import BinaryIO

from counts import SYSTEM_CALLS, allocation_probes, count
from harness import BIN, cluster, record, require
from one_site import (
    ROWS_PER_MIB,
    SETTLE_SECONDS,
    SITE_LOAD,
    balancers,
    create_site,
    descendants,
    pin_primaries,
)
from peer_stack import stack
from switches import count_switches, servers
from turns import paired_ratio, take_turns

WARMUP_SECONDS = 2
TICK_NS = 10**9 // os.sysconf("SC_CLK_TCK")
ENGINES = ["embedded", "postgres"]
STACKS = ["replicated", "plain"]
PACKAGES = "haproxy nginx openssl pgbouncer python3-pika rabbitmq-server redis-server"
COUNT_SYNCS = "perf stat -a -x, -e syscalls:sys_enter_fsync,syscalls:sys_enter_fdatasync --log-fd 1 sleep"
# Of twenty requests, four write to the database, four to Redis and one to the queue.
WRITES_PER_REQUEST, SQL_SHARE, QUEUE_SHARE = 9 / 20, 4 / 9, 1 / 9
LOADS = {"inf": "saturated", "writes": "only writes"}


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
        kib = 0
        for pid in self.processes():
            # PostgreSQL's sessions may exit meanwhile.
            with contextlib.suppress(OSError, IndexError):
                kib += int(re.findall(r"Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text())[0])
        return kib / 1024


@dataclass
class Sample:
    rate: float
    p99_ms: float
    # Context switches per request, voluntary or not.
    switches: float
    # Writes per second to all stores, and the syncs of all replicas per write.
    writes: float
    syncs: float
    # Milliseconds per request, by process and thread name.
    costs: dict[tuple[int, str], float]

    @property
    def cost(self) -> float:
        return sum(self.costs.values())


@contextlib.contextmanager
def visited(it: Contender, load: str) -> Iterator[BinaryIO]:
    """Applies a load, and yields the latencies of the requests that finish from then on."""
    with tempfile.NamedTemporaryFile() as output, open(output.name, "rb") as latencies:
        visitors = subprocess.Popen([SITE_LOAD, "visit", load, *it.balancers], stdout=output)
        try:
            time.sleep(WARMUP_SECONDS)
            latencies.read()
            yield latencies
            if visitors.poll() is not None:
                sys.exit(f"{it.name}: a request failed")
        finally:
            visitors.kill()
            visitors.wait()


def count_per_request(it: Contender, events: dict[str, list[str]], seconds: int) -> dict[str, float]:
    """Counts events of the saturated servers."""
    with visited(it, "inf") as latencies:
        start, rates = time.monotonic(), count(it.processes(), events, seconds)
        requests = len(latencies.readlines()) / (time.monotonic() - start)
    return {name: rate / requests for name, rate in rates.items()}


def measure(it: Contender, load: str, seconds: int) -> Sample:
    with visited(it, load) as latencies, count_switches(it.processes()) as switches:
        latencies.read()
        start, before = time.monotonic(), it.cpu()
        counts = subprocess.check_output([*COUNT_SYNCS.split(), str(seconds)], text=True)
        times, elapsed, used = sorted(map(float, latencies)), time.monotonic() - start, it.cpu()
    if not times:
        sys.exit(f"{it.name}: no request finished")
    used.subtract(before)
    costs = {key: ns / 1e6 / len(times) for key, ns in used.items()}
    syncs = sum(int(line.split(",")[0]) for line in counts.splitlines()) / seconds
    rate, p99 = len(times) / elapsed, times[len(times) * 99 // 100]
    writes = rate if load == "writes" else rate * WRITES_PER_REQUEST
    return Sample(rate, p99 * 1000, switches.total / len(times), writes, syncs / writes, costs)


def report(it: Contender, samples: list[Sample]) -> None:
    median = sorted(samples, key=lambda sample: sample.cost)[len(samples) // 2]
    p99 = statistics.median(sample.p99_ms for sample in samples)
    print(
        f"  {it.name}: {median.rate:.0f}/s, {median.cost:.2f} ms of CPU time and {median.switches:.0f} switches each "
        f"({1000 / median.cost:.0f} per CPU second), p99 {p99:.0f} ms, {it.memory_mib():.0f} MiB"
    )
    each, jobs = median.writes * SQL_SHARE, median.writes * QUEUE_SHARE
    print(f"    a second: {each:.0f} SQL writes, as many to Redis, and {jobs:.0f} jobs; {median.syncs:.2f} syncs each")
    names = {name for _, name in median.costs}
    parts = [(sum(ms for key, ms in median.costs.items() if key[1] == of), of) for of in names]
    print("   ", ", ".join(f"{of} {ms:.2f}" for ms, of in sorted(parts)[::-1] if abs(ms) >= 0.01))


def record_engines(measurement: str, contenders: list[Contender], costs: list[float], is_cost: bool = True) -> None:
    peers = {it.name: cost for it, cost in zip(contenders, costs) if it.with_children}
    for it, cost in zip(contenders, costs):
        if not it.with_children:
            engine = "Embedded" if it.name.endswith("embedded") else "PostgreSQL"
            record(f"{engine} engine, {measurement}", {"Rung": cost, **peers}, is_cost=is_cost)


def compare_builds(engines: list[str], builds: list[Path], samples: list[list[Sample]]) -> None:
    for number, engine in enumerate(engines):
        first = number * len(builds)
        for other, build in enumerate(builds[1:], first + 1):
            cost, switches = (
                paired_ratio(*([getattr(sample, name) for sample in samples[it]] for it in (first, other)))
                for name in ("cost", "switches")
            )
            print(f"  {engine}: {builds[0]} takes {cost} of the CPU time and {switches} of the switches of {build}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, nargs="+", default=[BIN])
    parser.add_argument("--engines", nargs="*", choices=ENGINES, default=ENGINES)
    parser.add_argument("--rates", nargs="+", default=["17", *LOADS])
    parser.add_argument("--seconds", type=int, default=15, help="of each measurement")
    parser.add_argument("--idle-seconds", type=int, default=60)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mib", type=int, default=16, help="of the database")
    parser.add_argument("--stacks", nargs="*", choices=STACKS, default=STACKS)
    parser.add_argument("--no-stack", dest="stacks", action="store_const", const=[], help="compare only builds of Rung")
    options = parser.parse_args()
    require("linux-perf", *(PACKAGES.split() if options.stacks else []))
    rows, contenders = options.mib * ROWS_PER_MIB, []
    with contextlib.ExitStack() as cleanup:
        for engine, binaries in itertools.product(options.engines, options.bin):
            rung = cleanup.enter_context(cluster(binaries, nodes=3))
            rung.ctl("role", "add", "n1", "cache")
            create_site(rung, 1, rows, uploads=False, engine=engine, app=SITE_LOAD)
            pin_primaries(rung)
            pids = [node.process.pid for node in rung.nodes]
            contenders.append(Contender(f"{binaries}, {engine}", balancers(rung), pids, False))
        for name in options.stacks:
            addresses, pids, _ = cleanup.enter_context(stack(rows, replicated=name == "replicated"))
            contenders.append(Contender(f"{name} stack", addresses, pids, True))
        for it in contenders:
            measure(it, "inf", 1)
        for rate in options.rates:
            print(f"offered rate: {rate}", flush=True)
            samples = take_turns(contenders, options.rounds, partial(measure, load=rate, seconds=options.seconds))
            for it, own in zip(contenders, samples):
                report(it, own)
            costs, switches, writes, syncs = (
                [statistics.median(getattr(sample, name) for sample in own) for own in samples]
                for name in ("cost", "switches", "writes", "syncs")
            )
            load = LOADS.get(rate, f"{rate} a second")
            record_engines(f"{load}: CPU ms each", contenders, costs)
            record_engines(f"{load}: context switches each", contenders, switches)
            if rate in LOADS:
                record_engines(f"{load}: SQL writes per second", contenders, [it * SQL_SHARE for it in writes], is_cost=False)
                record_engines(f"{load}: syncs per write", contenders, syncs)
            compare_builds(options.engines, options.bin, samples)
        print("counts for each saturated request:", flush=True)
        for it in contenders:
            counts = count_per_request(it, SYSTEM_CALLS, options.seconds)
            with allocation_probes() as allocations:
                counts |= count_per_request(it, allocations, options.seconds)
            print(f"  {it.name}:", ", ".join(f"{value:.{2 if value < 20 else 0}f} {name}" for name, value in counts.items()))
        # Long after startup, and long enough to include the servers' periodic work in proportion.
        time.sleep(SETTLE_SECONDS)
        before = [it.cpu() for it in contenders]
        time.sleep(options.idle_seconds)
        idle = [(it.cpu().total() - was.total()) / options.idle_seconds / 1e7 for it, was in zip(contenders, before)]
        for it, percent in zip(contenders, idle):
            print(f"{it.name} idle: {percent:.1f}% of a core")
        record_engines("idle: % of a core", contenders, idle)
        record_engines("memory: MiB", contenders, [it.memory_mib() for it in contenders])


if __name__ == "__main__":
    main()
