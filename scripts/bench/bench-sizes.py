#!/usr/bin/python3
"""Times one client's writes and reads of small and large values, beside the replicated stack.

    scripts/bench.sh sizes [--sizes 100 100000 10000000] [--stores embedded postgres redis cache memcached queue s3]

Each figure is the median latency in milliseconds, at the primary's machine and at another one.
Values are random, so they do not compress. The peers of memcached and s3 are one server each, without
replicas; s3 needs SeaweedFS's `weed` on PATH.
"""

import argparse
import contextlib
import itertools
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import boto3  # type: ignore[import-untyped]
import pika  # type: ignore[import-untyped]
import psycopg
import pymemcache  # type: ignore[import-untyped]
import redis
from harness import BIN, Node, cluster, require
from one_site import ROWS_PER_MIB, SITE_LOAD, create_site, pin_primaries
from peer_stack import stack
from seaweed import ADDRESS, start_seaweed
from turns import take_turns

# One function writes a value, and the other reads it.
Client = tuple[Callable[[bytes], object], Callable[[], object]]
MIN_OPERATIONS = 3
PACKAGES = "haproxy memcached nginx pgbouncer python3-boto3 python3-pika python3-pymemcache python3-redis rabbitmq-server redis-server"


def sql(variables: dict[str, str]) -> Client:
    db = psycopg.connect(variables["DATABASE_URL"], autocommit=True, prepare_threshold=None)
    return (
        lambda value: db.execute("UPDATE items SET body = %b WHERE id = 0", [value]),
        lambda: db.execute("SELECT body FROM items WHERE id = 0", binary=True).fetchall()[0][0],
    )


def resp(variable: str, variables: dict[str, str]) -> Client:
    client = redis.Redis.from_url(variables[variable])

    def write(value: bytes) -> None:
        client.set("value", value)
        if variable == "REDIS_URL" and "REDIS_WAIT" in variables:
            client.wait(1, 0)

    return write, partial(client.get, "value")


def memcached(variables: dict[str, str]) -> Client:
    url = urlsplit(variables.get("MEMCACHED_URL", variables["CACHE_URL"]))
    client = pymemcache.Client((url.hostname, 11211), default_noreply=False, no_delay=True)
    client.set("login", f"{url.username} {url.password}")
    return partial(client.set, "value"), partial(client.get, "value")


def s3(variables: dict[str, str]) -> Client:
    names = ("endpoint_url", "AWS_ENDPOINT_URL"), *((it.lower(), it) for it in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"))
    client = boto3.client("s3", region_name="us-east-1", **{option: variables[name] for option, name in names})
    key = {"Bucket": variables["FILES_BUCKET"], "Key": "value"}
    return lambda value: client.put_object(Body=value, **key), lambda: client.get_object(**key)["Body"].read()


def amqp(variables: dict[str, str]) -> Client:
    channel = pika.BlockingConnection(pika.URLParameters(variables["QUEUE_URL"] + "?heartbeat=0")).channel()
    channel.queue_declare("sizes", durable=True, arguments={"x-queue-type": "quorum"})
    channel.confirm_delivery()

    def read() -> object:
        method, _, body = channel.basic_get("sizes")
        channel.basic_ack(method.delivery_tag)
        return body

    return lambda value: channel.basic_publish("", "sizes", value, pika.BasicProperties(delivery_mode=2)), read


STORES: dict[str, Callable[[dict[str, str]], Client]] = {
    "embedded": sql,
    "postgres": sql,
    "redis": partial(resp, "REDIS_URL"),
    "cache": partial(resp, "CACHE_URL"),
    "memcached": memcached,
    "queue": amqp,
    "s3": s3,
}


def measure(client: Client, size: int, seconds: float) -> tuple[float, float]:
    """The median times of a write and of a read."""
    write, read = client
    writes: list[float] = []
    reads: list[float] = []
    until = time.monotonic() + seconds
    while len(writes) < MIN_OPERATIONS or time.monotonic() < until:
        value, start = os.urandom(size), time.monotonic()
        write(value)
        written, result = time.monotonic(), read()
        writes.append(written - start)
        reads.append(time.monotonic() - written)
        if result != value:
            raise ValueError("the value was not read back")
    return statistics.median(writes), statistics.median(reads)


def compare(store: str, places: list[dict[str, str]], size: int, options: argparse.Namespace) -> str:
    clients = [STORES[store](variables) for variables in places]
    try:
        samples = take_turns(clients, options.rounds, partial(measure, size=size, seconds=options.seconds))
    except (psycopg.Error, redis.RedisError, pika.exceptions.AMQPError) as error:
        return f"refused: {error}"
    times = [[statistics.median(it[kind] for it in own) * 1000 for own in samples] for kind in (0, 1)]
    return " | ".join(f"{ours:.3g} / {theirs:.3g}" for it in times for ours, theirs in zip(it[:2], it[2:]))


def variables_of(node: Node) -> dict[str, str]:
    names = {"DATABASE_URL": "db", "REDIS_URL": "redis", "CACHE_URL": "cache", "QUEUE_URL": "queue"}
    urls = {key: node.ctl(name, "url", "site").strip() for key, name in names.items()}
    return urls | dict(line.split("=", 1) for line in node.ctl("files", "env", "site").splitlines())


def start_single_peers(stores: list[str], cleanup: contextlib.ExitStack) -> dict[str, str]:
    server = cleanup.enter_context(subprocess.Popen(["memcached", "-l", ADDRESS, "-u", "nobody", "-I", "16m", "-m", "256"]))
    cleanup.callback(server.kill)
    variables = {"MEMCACHED_URL": f"memcached://{ADDRESS}"}
    if "s3" in stores:
        variables |= start_seaweed(Path(cleanup.enter_context(tempfile.TemporaryDirectory())), cleanup)[1]
    return variables


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", type=int, nargs="+", default=[100, 100_000, 10_000_000], help="in bytes")
    parser.add_argument("--stores", nargs="+", choices=STORES, default=list(STORES))
    parser.add_argument("--seconds", type=float, default=0.5, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    require(*PACKAGES.split())
    print("| Rung / stack, ms | write | write, other machine | read | read, other machine |\n" + "| --- " * 5 + "|")
    with stack(ROWS_PER_MIB, replicated=True) as (_, _, machines), contextlib.ExitStack() as cleanup:
        single = start_single_peers(options.stores, cleanup)
        peers = [it | single for it in machines[:2]]
        for engine in ("embedded", "postgres"):
            if stores := [it for it in options.stores if (it == "postgres") == (engine == "postgres")]:
                with cluster(BIN, nodes=3) as rung:
                    rung.ctl("role", "add", "n1", "cache")
                    create_site(rung, 1, ROWS_PER_MIB, uploads=False, engine=engine, app=SITE_LOAD)
                    pin_primaries(rung)
                    own = [variables_of(it) for it in rung.nodes[:2]]
                    for store, size in itertools.product(stores, options.sizes):
                        print(f"| {store}, {size:,} B | {compare(store, own + peers, size, options)} |", flush=True)


if __name__ == "__main__":
    main()
