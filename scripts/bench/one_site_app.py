"""The app of one_site.py. `POST /NUMBER` does the work of one dynamic request.

It keeps its connections open and never retries, so every error of a store fails a request.
"""

import hashlib
import hmac
import http.client
import os
import random
import re
import socket
import time
from collections import defaultdict
from collections.abc import Generator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import pika  # type: ignore[import-untyped]
import psycopg

KEYS, CACHED_KEYS, READS = int(os.environ["KEYS"]), 500, 5
# The mix of docs/how-to/plan-capacity.md: one in so many requests writes so many bytes.
WRITES = {"db": (5, 1000), "redis": (5, 256), "queue": (20, 256), "files": (500, 1 << 20)}
if os.environ["UPLOADS"] == "0":
    del WRITES["files"]
ASSET = os.urandom(100 << 10)

# A session writes the value that it is sent. For an empty one, it yields what the key holds.
Session = Generator[bytes, tuple[int, bytes], None]


def database() -> Session:
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
        key, value = yield b""
        while True:
            if value:
                update = "UPDATE items SET body = %s WHERE id = %s RETURNING body"
                rows = db.execute(update, (value, key))
            else:
                rows = db.execute("SELECT body FROM items WHERE id = %s", (key,))
            key, value = yield rows.fetchall()[0][0]


def resp(variable: str) -> Session:
    url = urlsplit(os.environ[variable])
    with socket.create_connection((url.hostname, url.port or 0)) as server:
        replies = server.makefile("rb")

        def call(command: str) -> bytes:
            server.sendall(command.encode() + b"\r\n")
            reply = replies.readline()
            if reply[:1] not in (b"+", b"$", b":"):
                raise ConnectionError(reply)
            return replies.readline().strip() if re.match(rb"\$\d", reply) else b""

        call(f"AUTH {url.username} {url.password}")
        key, value = yield b""
        while True:
            key, value = yield call(f"SET {key} {value.decode()}" if value else f"GET {key}")


def queue() -> Session:
    parameters = pika.URLParameters(os.environ["QUEUE_URL"])
    parameters.heartbeat = 0
    with pika.BlockingConnection(parameters) as connection:
        channel, name = connection.channel(), os.urandom(8).hex()
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
        channel.confirm_delivery()
        jobs, body = channel.consume(name), b""
        while True:
            _, value = yield body
            channel.basic_publish("", name, value, pika.BasicProperties(delivery_mode=2))
            # Delivery is at least once, so an earlier job may come first.
            while body != value:
                delivery, _, body = next(jobs)
                channel.basic_ack(delivery.delivery_tag)


def s3(method: str, key: int, body: bytes = b"") -> bytes:
    host, path = (
        urlsplit(os.environ["FILES_ENDPOINT"]).netloc,
        f"/{os.environ['FILES_BUCKET']}/{key}",
    )
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers = {"host": host, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": now}
    names, lines = ";".join(headers), "".join(f"{k}:{v}\n" for k, v in headers.items())
    digest = hashlib.sha256(f"{method}\n{path}\n\n{lines}\n{names}\nUNSIGNED-PAYLOAD".encode())
    scope = f"{now[:8]}/rung/s3/aws4_request"
    signature = f"AWS4{os.environ['FILES_SECRET_ACCESS_KEY']}".encode()
    for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{digest.hexdigest()}"]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={os.environ['FILES_ACCESS_KEY_ID']}/{scope}, "
        f"SignedHeaders={names}, Signature={signature.hex()}"
    )
    connection = http.client.HTTPConnection(host)
    connection.request(method, path, body, headers)
    response = connection.getresponse()
    if response.status != 200:
        raise ConnectionError(response.read())
    return response.read()


def files() -> Session:
    key, value = yield b""
    while True:
        key, value = yield s3("PUT", key, value)


TIERS = {
    "db": database,
    "cache": lambda: resp("CACHE_URL"),
    "redis": lambda: resp("REDIS_URL"),
    "queue": queue,
    "files": files,
}
idle: dict[str, list[Session]] = defaultdict(list)


def use(tier: str, key: int, size: int = 0) -> bytes:
    try:
        session = idle[tier].pop()
    except IndexError:
        next(session := TIERS[tier]())
    result = session.send((key, os.urandom(size // 2).hex().encode()))
    idle[tier].append(session)
    return result


def work(number: int) -> None:
    for _ in range(READS):
        use("db", random.randrange(KEYS))
        if not use("cache", key := random.randrange(CACHED_KEYS)):
            use("cache", key, 256)
    for offset, (tier, (period, size)) in enumerate(WRITES.items()):
        if number % period == offset:
            use(tier, random.randrange(KEYS), size)


class Handler(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def do_GET(self) -> None:
        self.respond(200, ASSET, "public, max-age=86400")

    def do_POST(self) -> None:
        try:
            work(int(self.path[1:]))
        except Exception as error:  # noqa: BLE001
            self.respond(500, repr(error).encode())
        else:
            self.respond(200, ASSET[:4096])

    def respond(self, status: int, body: bytes, caching: str = "no-store") -> None:
        self.send_response_only(status)
        self.send_header("Cache-Control", caching)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever(60)
