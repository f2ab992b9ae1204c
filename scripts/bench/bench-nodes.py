#!/usr/bin/env python3
"""Measures the startup of one node, and how fast many nodes see each other join and fail.

Times have a resolution of 0.1 s. The benchmark `idle` measures CPU time and memory.
"""

import argparse
import contextlib
import json
import socket
import time
from collections.abc import Iterator

from harness import BIN, Node, cluster, wait_for


@contextlib.contextmanager
def timed(what: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began:.1f} s", flush=True)


def serves_http(node: Node) -> bool:
    with contextlib.suppress(OSError), socket.create_connection((node.address, 8080), 1) as client:
        client.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        return client.recv(12).startswith(b"HTTP/1.1")
    return False


def wait_for_view(node: Node, state: str, count: int) -> None:
    def states() -> list[str]:
        return [it["state"] for it in json.loads(node.ctl("status", "-o", "json"))["nodes"]]

    wait_for(f"{node.name} to see {count} nodes {state}", lambda: states().count(state) == count)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nodes", type=int, nargs="?", default=20)
    count = parser.parse_args().nodes
    with cluster(BIN, nodes=0) as rung:
        with timed("first start until it serves HTTP"):
            first = rung.add_node("--dc", "east")
            wait_for("HTTP", lambda: serves_http(first))
        first.stop()
        with timed("restart until it serves HTTP"):
            first.start()
            wait_for("HTTP", lambda: serves_http(first))
        with timed(f"{count} nodes join one by one, until each sees all"):
            for number in range(1, count):
                rung.add_node("--dc", "west" if number % 2 else "east")
            for node in rung.nodes:
                wait_for_view(node, "alive", count)
        with timed("kill -9 until all see the node as down"):
            rung.nodes[-1].kill()
            for node in rung.nodes[:-1]:
                wait_for_view(node, "down", 1)


if __name__ == "__main__":
    main()
