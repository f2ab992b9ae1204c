"""Visitors who arrive at random times, however slow the site is, and leave after 10 seconds."""

import asyncio
import random
import sys
import time
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass

TIMEOUT_SECONDS = 10
REQUESTS_PER_VISIT = 5
# A generator that falls further behind no longer offers the stated load.
MAX_LAG_SECONDS = 2


@dataclass(frozen=True)
class Site:
    name: str
    hosts: list[str]
    port: int = 8080


@dataclass(frozen=True)
class Visit:
    at: float
    took: float
    # 0 if the visitor left or the connection failed.
    status: int


def arrivals(phases: Iterable[tuple[float, float]], seed: int = 1) -> list[float]:
    """Poisson arrivals for phases of a duration and a rate."""
    generator, start, times = random.Random(seed), 0.0, []
    for seconds, rate in phases:
        at = start + generator.expovariate(rate)
        while at < start + seconds:
            times.append(at)
            at += generator.expovariate(rate)
        start += seconds
    return times


async def visit(site: Site, number: int, at: float, path: str, addresses: int = 199) -> Visit:
    start, status, writer = time.monotonic(), 0, None
    host, address = site.hosts[number % len(site.hosts)], number % addresses
    source = (f"127.1.{address // 250}.{1 + address % 250}", 0)
    request = f"GET {path} HTTP/1.1\r\nHost: {site.name}\r\nConnection: close\r\n\r\n"
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            reader, writer = await asyncio.open_connection(host, site.port, local_addr=source)
            writer.write(request.encode())
            status = int((await reader.read())[9:12] or 0)
    except OSError:
        pass
    finally:
        if writer:
            writer.close()
    return Visit(at, time.monotonic() - start, status)


async def offer(
    site: Site,
    requests: Iterable[tuple[float, str]],
    send: Callable[[Site, int, float, str], Coroutine[None, None, Visit]] = visit,
) -> list[Visit]:
    """Sends each path at its time, in seconds from now."""
    start, visits = time.monotonic(), []
    for number, (at, path) in enumerate(requests):
        lag = time.monotonic() - start - at
        if lag > MAX_LAG_SECONDS:
            sys.exit("the visitors are late, because this machine is too busy")
        if lag < 0:
            await asyncio.sleep(-lag)
        visits.append(asyncio.create_task(send(site, number, at, path)))
    return list(await asyncio.gather(*visits))


async def whole_visit(site: Site, number: int, at: float, path: str) -> Visit:
    """A page, three calls at once, and one more after a second, all from an address of its own."""
    start = time.monotonic()
    for calls, pause in ((1, 0), (3, 0), (1, 1)):
        await asyncio.sleep(pause)
        requests = (visit(site, number, at, path, addresses=60_000) for _ in range(calls))
        if any(it.status != 200 for it in await asyncio.gather(*requests)):
            return Visit(at, time.monotonic() - start, 0)
    return Visit(at, time.monotonic() - start, 200)


def goodput(visits: list[Visit], start: float, end: float) -> float:
    """Pages per second that reached a visitor in this period."""
    served = sum(it.status == 200 and start <= it.at + it.took < end for it in visits)
    return served / (end - start)


def p95(visits: list[Visit], start: float, end: float) -> float:
    """The latency of those who arrived in this period. A failure counts as the timeout."""
    chosen = (it for it in visits if start <= it.at < end)
    times = sorted(it.took if it.status == 200 else TIMEOUT_SECONDS for it in chosen)
    return times[len(times) * 95 // 100]
