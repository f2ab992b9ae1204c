"""The app of bench-regions.py. It keeps its connections open, and never retries."""

import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg
from psycopg.rows import TupleRow

READS, LARGE = 10, os.urandom(500_000)
idle: list[psycopg.Connection[TupleRow]] = []


class Handler(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def do_GET(self) -> None:
        self.respond(LARGE if self.path == "/large" else b"up")

    def do_POST(self) -> None:
        try:
            db = idle.pop()
        except IndexError:
            db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
        for _ in range(READS):
            db.execute("SELECT n FROM counter")
        if self.path == "/write":
            db.execute("UPDATE counter SET n = n + 1")
        idle.append(db)
        self.respond(b"done")

    def respond(self, body: bytes) -> None:
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever(60)
