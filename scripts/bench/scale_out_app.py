"""The app of bench-scale-out.py. `POST /TIER/KEY/BYTES` writes a value and reads it back.

It keeps its connections open and never retries, so every error of a store fails a request.
"""

import hashlib
import hmac
import http.client
import os
import socket
import time
from collections import defaultdict
from collections.abc import Generator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

if "DATABASE_URL" in os.environ:
    import psycopg
else:
    import pika  # type: ignore[import-untyped]

# Each value that is sent to a session is written under its key, and the session yields what it read.
Session = Generator[bytes, tuple[int, bytes], None]


def database() -> Session:
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
        key, value = yield b""
        while True:
            db.execute("UPDATE items SET body = %s WHERE owner = %s AND id = 0", (value, key))
            rows = db.execute("SELECT body FROM items WHERE owner = %s AND id = 0", (key,))
            key, value = yield rows.fetchall()[0][0]


def resp(variable: str) -> Session:
    url = urlsplit(os.environ[variable])
    with socket.create_connection((url.hostname, url.port or 0)) as server:
        replies = server.makefile("rb")

        def call(command: str) -> bytes:
            server.sendall(command.encode() + b"\r\n")
            reply = replies.readline()
            if reply[:1] not in (b"+", b"$"):
                raise ConnectionError(reply)
            return replies.readline().strip() if reply[1:2].isdigit() else b""

        call(f"AUTH {url.username} {url.password}")
        key, value = yield b""
        while True:
            call(f"SET {key} {value.decode()}")
            key, value = yield call(f"GET {key}")


def queue() -> Session:
    parameters = pika.URLParameters(os.environ["QUEUE_URL"])
    parameters.heartbeat = 0
    with pika.BlockingConnection(parameters) as connection:
        channel, name = connection.channel(), os.urandom(8).hex()
        channel.queue_declare(name, durable=True)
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
    return connection.getresponse().read()


def files() -> Session:
    key, value = yield b""
    while True:
        key, value = yield s3("PUT", key, value) or s3("GET", key)


TIERS = {
    "db": database,
    "cache": lambda: resp("CACHE_URL"),
    "redis": lambda: resp("REDIS_URL"),
    "queue": queue,
    "files": files,
}
idle: dict[str, list[Session]] = defaultdict(list)


def round_trip(tier: str, key: int, value: bytes) -> None:
    try:
        session = idle[tier].pop()
    except IndexError:
        next(session := TIERS[tier]())
    result = session.send((key, value))
    idle[tier].append(session)
    if result != value and (tier, result) != ("cache", b""):
        raise ValueError(f"read {result[:300]!r}")


class Handler(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def do_POST(self) -> None:
        _, tier, key, size = self.path.split("/")
        status, body = 200, os.urandom(int(size) // 2).hex().encode()
        try:
            if tier != "page":
                round_trip(tier, int(key), body)
                body = b"ok"
        except Exception as error:  # noqa: BLE001
            status, body = 500, repr(error).encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever(60)
