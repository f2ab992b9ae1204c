"""The site's programs: `diary` stores its data in its own folder, and `clock` is a scheduler."""

import contextlib
import itertools
import json
import os
import socket
import sqlite3
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

STEPS_PER_SECOND = 5
UPLOADS = Path("uploads")


def query(statement, *parameters):
    with contextlib.closing(sqlite3.connect("diary.db", isolation_level=None)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS entries (id)")
        return [row[0] for row in database.execute(statement, parameters)]


class Diary(BaseHTTPRequestHandler):
    def do_POST(self):
        _, kind, number = self.path.split("/")
        if kind == "entries":
            query("INSERT INTO entries VALUES (?)", number)
        else:
            UPLOADS.mkdir(exist_ok=True)
            (UPLOADS / f"{number}.jpg").write_text(number)
        self.respond([])

    def do_GET(self):
        if self.path == "/entries":
            self.respond(query("SELECT id FROM entries"))
        else:
            self.respond([it.read_text() for it in UPLOADS.glob("*") if self.path == "/uploads"])

    def respond(self, value):
        body = json.dumps(value).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def clock():
    """Reports each step to the test."""
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        for step in itertools.count(int(time.time() * STEPS_PER_SECOND) + 1):
            time.sleep(max(step / STEPS_PER_SECOND - time.time(), 0))
            sender.sendto(b"%d" % step, ("127.0.0.1", int(os.environ["STEPS_PORT"])))


if sys.argv[1] == "clock":
    clock()
HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Diary).serve_forever()
