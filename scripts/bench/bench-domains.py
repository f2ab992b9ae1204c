#!/usr/bin/env python3
"""Compares a site that has many customers' domains, each with a certificate, with one that has a single one."""

import argparse
import random
import statistics
import time
from collections.abc import Sequence

from customer_domains import Internet, add, get, internet, isolate
from harness import BIN, Node, cluster, require, wait_for

HANDSHAKES, REQUESTS = 400, 4000


def costs(outside: Internet, node: Node, domains: Sequence[str]) -> tuple[float, float]:
    """The node's CPU microseconds for a connection with one request, and for a further request."""
    started = node.cpu_seconds()
    assert all(outside.serves(node, it) for it in random.choices(domains, k=HANDSHAKES))
    connected, domain = node.cpu_seconds(), random.choice(domains)
    with outside.connect(node, domain) as connection:
        assert all(get(connection, domain) for _ in range(REQUESTS))
    return (connected - started) * 1e6 / HANDSHAKES, (node.cpu_seconds() - connected) * 1e6 / REQUESTS


def wait_served(outside: Internet, node: Node, domains: Sequence[str], what: str) -> None:
    started = time.monotonic()
    for domain in domains:
        wait_for(domain, lambda it=domain: outside.serves(node, it), 1200)  # type: ignore[misc]
    print(f"{what}: {time.monotonic() - started:.1f} s, {node.memory_mib():.0f} MiB", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--domains", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args()
    require("pebble", "unbound")
    isolate()
    single, domains = ["c.one.test"], [f"c{number}.many.test" for number in range(options.domains)]
    with internet() as outside, cluster(BIN) as one, cluster(BIN) as many:
        outside.serve(one, "one.test")
        outside.serve(many, "many.test")
        for rung, names in ((one, single), (many, domains)):
            add(rung, names)
            wait_served(outside, rung.nodes[0], sorted(names), f"{len(names)} certificates")
        rounds = [(costs(outside, one.nodes[0], single), costs(outside, many.nodes[0], domains)) for _ in range(options.rounds)]
        for column, what in enumerate(["handshake", "request"]):
            few, lots = (statistics.median(it[side][column] for it in rounds) for side in (0, 1))
            ratio = statistics.median(it[1][column] / it[0][column] for it in rounds)
            print(f"{what}: {few:.0f} µs with one domain, {lots:.0f} µs with all; paired ratio {ratio:.2f}")
        times = []
        for number in range(5):
            started = time.monotonic()
            add(many, [f"new{number}.many.test"])
            times.append(time.monotonic() - started)
        print(f"adding a domain: at most {max(times):.2f} s")
        started = time.monotonic()
        joined = many.add_node()
        many.ctl("scale", "lb", "2")
        print(f"a node joins: {time.monotonic() - started:.1f} s")
        wait_served(outside, joined, domains, "it serves every domain")


if __name__ == "__main__":
    main()
