"""Keeps 60 processes spinning, for bench-overload.py.

`spinners.py SECONDS` spins at once. Without an argument it is a web app that spins on
`POST /SECONDS`.
"""

import os
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

SPINNERS = 60


def spin(seconds: float) -> None:
    """Forks the spinners. They exit after `seconds`, or as soon as this process does."""
    parent, end = os.getpid(), time.monotonic() + seconds
    gate, opener = os.pipe()
    for _ in range(SPINNERS):
        if os.fork() == 0:
            # In one session, the kernel's autogroups would count all of them as one process.
            os.setsid()
            # Also closes the client's connection. Spinning starts when all are forked.
            os.dup2(gate, 0)
            os.closerange(3, opener + 1)
            os.read(0, 1)
            while time.monotonic() < end and os.getppid() == parent:
                sum(range(100_000))
            os._exit(0)
    os.close(gate)
    os.close(opener)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(204)
        self.end_headers()

    def do_POST(self) -> None:
        spin(float(self.path[1:]))
        self.do_GET()


if __name__ == "__main__":
    if len(sys.argv) > 1:
        spin(float(sys.argv[1]))
        for _ in range(SPINNERS):
            os.wait()
    else:
        HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
