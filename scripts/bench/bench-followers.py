#!/usr/bin/python3
"""Times the writes of an embedded database while one follower of three is stopped or slow.

    scripts/bench.sh followers [--bin NEW OLD]

One client inserts a row at the primary every few milliseconds. Each follower has the fault in turn,
because the primary serves only one of them promptly. A slow follower runs for 5 ms of every 25. With
"reading", a second client reads at that follower, which then holds a grant when the fault begins.
That grant delays writes until it expires, so only the maximum includes the first 150 ms of a fault.
"""

import argparse
import contextlib
import itertools
import signal
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import psycopg
from harness import BIN, Cluster, Node, cluster, wait_for
from turns import take_turns

# How long the follower is stopped, and how long it then runs.
FAULTS = {"healthy": None, "stopped": (1.0, 0.0), "slow": (0.02, 0.005)}
WARMUP_SECONDS, ONSET_SECONDS, PAUSE_SECONDS = 0.3, 0.15, 0.002


@contextlib.contextmanager
def repeating(step: Callable[[], object]) -> Iterator[None]:
    is_over = threading.Event()

    def run() -> None:
        while not is_over.is_set():
            step()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def connect(node: Node) -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(node.ctl("db", "url", "bench").strip(), autocommit=True)


def write_for(primary: psycopg.Connection[tuple[object, ...]], seconds: float) -> list[float]:
    times, until = [], time.monotonic() + seconds
    while (start := time.monotonic()) < until:
        primary.execute("INSERT INTO t VALUES (1)")
        times.append(time.monotonic() - start)
        time.sleep(PAUSE_SECONDS)
    return times


def interrupt(node: Node, stopped: float, running: float) -> None:
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(stopped)
    node.process.send_signal(signal.SIGCONT)
    time.sleep(running)


def measure(rung: Cluster, fault: tuple[float, float] | None, *, is_reading: bool) -> tuple[list[float], list[float]]:
    onset, times = [], []
    for follower in rung.nodes[1:]:
        wait_for("the nodes", rung.is_settled)
        with connect(rung.nodes[0]) as primary, connect(follower) as reader, contextlib.ExitStack() as threads:
            if is_reading:
                threads.enter_context(repeating(partial(reader.execute, "SELECT x FROM t LIMIT 1")))
            write_for(primary, WARMUP_SECONDS)
            if fault:
                threads.enter_context(repeating(partial(interrupt, follower, *fault)))
            onset += write_for(primary, ONSET_SECONDS)
            times += write_for(primary, 0.8)
    return onset, times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, nargs="+", default=[BIN])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with contextlib.ExitStack() as cleanup:
        clusters = [cleanup.enter_context(cluster(build, nodes=3)) for build in options.bin]
        for rung in clusters:
            rung.ctl("db", "create", "bench", "--engine", "embedded")
            wait_for("the promotion", partial(rung.ctl, "promote", "n1", "--database", "bench"))
            with connect(rung.nodes[0]) as primary:
                primary.execute("CREATE TABLE t (x int)")
        for (name, fault), is_reading in itertools.product(FAULTS.items(), (False, True)):
            samples = take_turns(clusters, options.rounds, partial(measure, fault=fault, is_reading=is_reading))
            for build, rounds in zip(options.bin, samples):
                onset, times = ([1000 * it for it in itertools.chain(*part)] for part in zip(*rounds))
                figures = f"median {statistics.median(times):.1f}, p99 {statistics.quantiles(times, n=100)[-1]:.1f}"
                print(f"{name}{', reading' * is_reading}: {build}: {figures}, max {max(onset + times):.1f} ms", flush=True)


if __name__ == "__main__":
    main()
