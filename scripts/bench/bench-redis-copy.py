#!/usr/bin/env python3
"""Times `ctl redis cp` beside `redis-cli --pipe`, which sends prepared SETs to the same store."""

import argparse
import re
import resource
import statistics
import subprocess
import time

from harness import BIN, Cluster, cluster, record, require, wait_for

MANIFEST = "name = 'shop'\n[cron.idle]\nschedule = '@yearly'\ncommand = 'true'\n[redis]\nmemory = '2GB'\n"
VALUE_BYTES = 64


def cli(url: str, *words: str, commands: bytes = b"") -> str:
    command = ["redis-cli", "--no-auth-warning", "-u", url, *words]
    return subprocess.run(command, input=commands, capture_output=True, check=False).stdout.decode().strip()


def clocks(rung: Cluster, source: str) -> tuple[float, ...]:
    """The time, and the CPU time of the clients that have exited, of the nodes, and of the source."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    nodes = sum(node.cpu_seconds() for node in rung.nodes)
    server = sum(map(float, re.findall(r"used_cpu_(?:sys|user):(\S+)", cli(source, "INFO", "cpu"))))
    return time.monotonic(), usage.ru_utime + usage.ru_stime, nodes, server


def measure(rung: Cluster, source: str, keys: int, rounds: int) -> None:
    template = b"*3\r\n$3\r\nSET\r\n$12\r\nkey:%08d\r\n$%d\r\n%s\r\n"
    commands = b"".join(template % (n, VALUE_BYTES, (b"%d" % n).ljust(VALUE_BYTES)) for n in range(keys))
    cli(source, "--pipe", commands=commands)
    store = rung.ctl("redis", "url", "shop").strip()
    seconds: dict[str, list[float]] = {"Rung": [], "redis-cli --pipe": []}
    for name in [*seconds] * rounds:
        assert cli(store, "FLUSHALL") == "OK"
        before = clocks(rung, source)
        if name == "Rung":
            rung.ctl("redis", "cp", source, "shop")
        else:
            cli(store, "--pipe", commands=commands)
        after = clocks(rung, source)
        elapsed, client, nodes, server = (end - start for start, end in zip(before, after, strict=True))
        assert cli(store, "DBSIZE") == str(keys), f"{name} did not write every key"
        print(f"{name:16} {elapsed:6.2f} s; CPU seconds: client {client:.2f}, nodes {nodes:.2f}, source {server:.2f}", flush=True)
        seconds[name].append(elapsed)
    medians = {name: statistics.median(values) for name, values in seconds.items()}
    print(f"ratio of the medians: {medians['Rung'] / medians['redis-cli --pipe']:.2f}")
    record(f"Import of {keys:,} keys: seconds", medians, is_cost=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    require("redis-server")
    with cluster(BIN, options.nodes) as rung:
        app, address = rung.folder / "shop", f"{rung.network}.2"
        app.mkdir()
        (app / "rung.toml").write_text(MANIFEST)
        rung.ctl("deploy", str(app))
        if options.nodes >= 3:
            wait_for("the replicas", lambda: rung.ctl("can-lose", "1"))
        command = ["redis-server", "--bind", address, "--port", "6390", "--save", ""]
        with subprocess.Popen(command, cwd=app, stdout=subprocess.DEVNULL) as server:
            try:
                source = f"redis://{address}:6390"
                wait_for("Redis", lambda: cli(source, "PING") == "PONG")
                measure(rung, source, options.keys, options.rounds)
            finally:
                server.kill()


if __name__ == "__main__":
    main()
