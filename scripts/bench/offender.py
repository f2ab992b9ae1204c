"""A web app that misbehaves on request, for the tests and the benchmark of resource limits.

GET /leak/SECONDS        the server itself leaks memory
GET /leak-child/SECONDS  a child process leaks, and is replaced whenever it is killed
GET /fork/SECONDS        a fork bomb
GET /spin/SECONDS        four processes spin

Even without limits it stops at 512 MiB, at 256 processes, and after SECONDS.
"""

import os
import signal
import socket
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, HTTPServer

MAX_MEBIBYTES = 512
FORK_GENERATIONS = 8


def leak(end: float) -> None:
    leaked: list[bytes] = []
    while time.monotonic() < end:
        if len(leaked) < MAX_MEBIBYTES:
            leaked.append(b"x" * (1 << 20))
        time.sleep(0.002)


def leak_in_children(end: float) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    while time.monotonic() < end:
        os.waitpid(in_child(leak, end), 0)


def fork(end: float) -> None:
    generation = 0
    while generation < FORK_GENERATIONS and time.monotonic() < end:
        try:
            os.fork()
        except BlockingIOError:
            continue
        generation += 1
    time.sleep(max(0, end - time.monotonic()))


def spin(end: float) -> None:
    os.fork()
    os.fork()
    while time.monotonic() < end:
        pass


def in_child(offense: Callable[[float], None], end: float) -> int:
    pid = os.fork()
    if pid == 0:
        try:
            offense(end)
        finally:
            os._exit(0)
    return pid


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()
        # Closes the connection even if a child inherits it.
        self.connection.shutdown(socket.SHUT_WR)
        name, _, seconds = self.path[1:].partition("/")
        end = time.monotonic() + float(seconds or 0)
        if name == "leak":
            leak(end)
        elif offense := {
            "leak-child": leak_in_children,
            "fork": fork,
            "spin": spin,
        }.get(name):
            in_child(offense, end)

    def log_message(self, *_: object) -> None:
        pass


if __name__ == "__main__":
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    # With one thread it still responds to health checks at the process limit.
    HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
