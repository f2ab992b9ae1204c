#!/usr/bin/python3
"""Replays a trace of the autoscaler's simulation on three nodes, and compares the results.

    cargo test -p rung-control-plane --lib trace_for_a_real_cluster -- --ignored --nocapture >target/trace
    scripts/bench.sh workers target/trace

It needs python3-pika and python3-redis.
"""

import argparse
import itertools
import shutil
import time
from pathlib import Path

import pika  # type: ignore[import-untyped]
import redis
from harness import BIN, Cluster, cluster, wait_for

SOURCES = {
    "amqp": "queue = 'amqp'",
    "redis": "backlog = { waiting = 'redis', running = 'redis:running' }",
    "rediswaiting": "backlog = { waiting = 'rediswaiting' }",
}


def read(path: Path, *prefix: str) -> list[list[float]]:
    """The numbers of the lines that begin with these words."""
    lines = (line.split() for line in path.read_text().lower().splitlines())
    return [[float(it) for it in words[len(prefix) :]] for words in lines if tuple(words[: len(prefix)]) == prefix]


def deploy(rung: Cluster, source: str, load_seconds: float) -> Path:
    """Returns the workers' log."""
    app, log = rung.folder / "app", rung.folder / "workers.log"
    app.mkdir()
    log.touch()
    log.chmod(0o666)
    shutil.copy(Path(__file__).with_name("workers_app.py"), app)
    (app / "rung.toml").write_text(
        f"name = 'jobs'\n[{'queue' if source == 'amqp' else 'redis'}]\n[worker.work]\ninstances = '1..50'\n"
        f"command = '/usr/bin/python3 workers_app.py {source} {load_seconds} {log}'\n{SOURCES[source]}\n"
    )
    rung.ctl("deploy", str(app))
    wait_for("the worker to load", lambda: read(log, source, "load"))
    return log


def enqueue(rung: Cluster, source: str, jobs: list[list[float]]) -> float:
    """Returns the time at which the trace began."""
    if source == "amqp":
        channel = pika.BlockingConnection(pika.URLParameters(rung.ctl("queue", "url", "jobs").strip())).channel()
        channel.queue_declare(source, durable=True)
    else:
        client = redis.Redis.from_url(rung.ctl("redis", "url", "jobs").strip())
    start = time.time()
    for arrival, batch in itertools.groupby(jobs, lambda job: job[0]):
        time.sleep(max(0, start + arrival - time.time()))
        bodies = [f"{start + arrival} {duration}" for _, duration in batch]
        if source == "amqp":
            for body in bodies:
                channel.basic_publish("", source, body)
        else:
            client.rpush(source, *bodies)
    return start


def replay(trace: Path, source: str) -> None:
    [[seconds, delay, load_seconds]], jobs = read(trace, "settings"), read(trace, "job")
    with cluster(BIN, 3, [f"--scale-down-after={delay:.0f}"]) as rung:
        log = deploy(rung, source, load_seconds)
        end = enqueue(rung, source, jobs) + seconds
        time.sleep(max(0, end - time.time()))
        wait_for("the last job", lambda: len(read(log, source, "wait")) >= len(jobs))
        [p95] = sorted(read(log, source, "wait"))[len(jobs) * 95 // 100]
        [slowest_load] = max(read(log, source, "load"))
        since_starts, since_exits = (
            sum(min(seconds, max(0, end - at)) for [at] in read(log, source, event)) for event in ("start", "exit")
        )
    [[simulated_p95, simulated_cost]] = read(trace, "simulated", source)
    print(
        f"{source}, real / simulated: p95 wait {p95:.1f} / {simulated_p95:.1f} s, "
        f"{since_starts - since_exits:.0f} / {simulated_cost:.0f} worker-seconds, "
        f"slowest load {slowest_load:.1f} / {load_seconds:.1f} s",
        flush=True,
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trace", type=Path)
    parser.add_argument("--sources", nargs="+", choices=SOURCES, default=list(SOURCES))
    options = parser.parse_args()
    for name in options.sources:
        replay(options.trace, name)
