"""A second app for the journey. Its two instances serve 10 pages a second."""

import collections
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPException
from pathlib import Path

from visitors import Names

CAPACITY = 10
MANIFEST = """name = "shop"
domain = "shop.test"

[web]
command = "exec python3 app.py"
instances = 2
health = "/up"
"""
APP = """import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.2 * (self.path == "/"))
        self.send_response(CART_STATUS if self.path == "/cart" else 200)
        self.end_headers()
    def log_message(self, *_):
        pass
http.server.HTTPServer.request_queue_size = 1024
http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""


def write(folder: Path, cart_status: int) -> None:
    folder.mkdir(exist_ok=True)
    (folder / "rung.toml").write_text(MANIFEST)
    (folder / "app.py").write_text(APP.replace("CART_STATUS", str(cart_status)))


def get(names: Names, path: str, number: int = 0) -> int:
    """Returns the status, or 0 if there is no response in time."""
    places = names.look_up()
    try:
        connection = names.connect(places[number % len(places)])
        try:
            connection.request("GET", path, headers={"Host": "shop.test"})
            return connection.getresponse().status
        finally:
            connection.close()
    except (OSError, HTTPException):
        return 0


@contextmanager
def shoppers(names: Names, path: str, rate: int) -> Iterator[collections.Counter[int]]:
    """Requests a page at a fixed rate, however slow it is, and counts the statuses."""
    statuses: collections.Counter[int] = collections.Counter()
    stopping, lock = threading.Event(), threading.Lock()

    def visit(number: int) -> None:
        status = get(names, path, number)
        with lock:
            statuses[status] += 1

    def arrive() -> None:
        start, number = time.monotonic(), 0
        while not stopping.wait(start + number / rate - time.monotonic()):
            pool.submit(visit, number)
            number += 1

    with ThreadPoolExecutor(max_workers=30 * rate) as pool:
        arrivals = pool.submit(arrive)
        try:
            yield statuses
        finally:
            stopping.set()
            arrivals.result()
