"""What a visitor in one data center's region gets from the settled site."""

import contextlib
import http.client
import itertools
import statistics
import time
from dataclasses import dataclass

from visitors import SITE, Names, person

# Above the IDs that the steady visitors write.
IDS = itertools.count(1_000_000_000)
HEADERS = {"Host": SITE, "Accept": "application/json", "Content-Type": "application/json"}


@dataclass
class Experience:
    """The latencies are medians, and include the visitor's distance to the load balancer."""

    page_ms: float
    write_ms: float
    failed: int
    stale: int

    def __str__(self) -> str:
        return (
            f"page {self.page_ms:.0f} ms, write {self.write_ms:.0f} ms, "
            f"{self.failed} failed, {self.stale} without the visitor's own write"
        )


def measure(names: Names, balancer: str, distance_ms: float, rounds: int) -> Experience:
    """Writes a row and loads its page at once, over one connection."""
    times: dict[str, list[float]] = {"PUT": [], "GET": []}
    with contextlib.closing(names.connect(balancer)) as connection:

        def request(method: str, number: int, body: bytes | None = None) -> int:
            began, status = time.monotonic(), 0
            with contextlib.suppress(OSError, http.client.HTTPException):
                connection.request(method, f"/people/{number}", body, HEADERS)
                response = connection.getresponse()
                response.read()
                status = response.status
            times[method].append((time.monotonic() - began) * 1000 + distance_ms)
            return status

        numbers = itertools.islice(IDS, rounds)
        results = [(request("PUT", it, person(it)), request("GET", it)) for it in numbers]
    stale = results.count((200, 404))
    failed = rounds - stale - results.count((200, 200))
    page_ms, write_ms = statistics.median(times["GET"]), statistics.median(times["PUT"])
    return Experience(page_ms, write_ms, failed, stale)
