"""A shop whose orders write to PostgreSQL, Redis and a directory: `shop.py web|worker|cron|timer`.

Jobs report to the test, as real ones send mail. The reports survive a discarded database.
"""

import os
import signal
import subprocess
import sys
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import psycopg

stopping = threading.Event()


def sql(statement, *values):
    with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
        return connection.execute(statement, values).fetchone()[0]


def redis(*words):
    command = ["redis-cli", "-e", "--no-auth-warning", "-u", os.environ["REDIS_URL"], *words]
    return subprocess.check_output(command, text=True, start_new_session=True).strip()


def report(event):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open(f"{os.environ['REPORT_URL']}/{os.environ['SIDE']}/{event}").close()


class Orders(BaseHTTPRequestHandler):
    def respond(self, value):
        self.send_response(200)
        self.send_header("Content-Length", str(len(str(value))))
        self.end_headers()
        self.wfile.write(str(value).encode())

    def do_GET(self):
        self.respond(sql("SELECT count(*) FROM orders"))

    def do_POST(self):
        name = self.path[1:]
        number = sql("INSERT INTO orders (name) VALUES (%s) RETURNING id", name)
        Path("media", name).write_text(name)
        redis("SET", name, str(number), "EX", "9999")
        redis("-n", "1", "RPUSH", "jobs", name)
        self.respond(number)

    def log_message(self, *_):
        pass


def web():
    server = HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Orders)
    server.timeout = 0.1
    while not stopping.is_set():
        server.handle_request()


def worker():
    """Leaves two jobs waiting, so that every copy of Redis has some."""
    script = "return redis.call('LLEN', KEYS[1]) > 2 and redis.call('LPOP', KEYS[1])"
    while not stopping.is_set():
        if name := redis("-n", "1", "EVAL", script, "1", "jobs"):
            report(name)
        else:
            stopping.wait(0.5)


def cron():
    report(f"invoice-{sql('UPDATE invoices SET last = last + 1 RETURNING last')}")


def timer():
    """Stands in for the old server's scheduler."""
    while not stopping.wait(1):
        cron()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    {"web": web, "worker": worker, "cron": cron, "timer": timer}[sys.argv[1]]()
