"""Both services of docs/how-to/run-several-services.md. POST /N stores a ticket, and GET lists them."""

import os
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def sql(variable, statement):
    return subprocess.check_output(["psql", "-XqAt", os.environ[variable], "-c", statement], text=True)


def redis(*words):
    command = ["redis-cli", "-e", "--no-auth-warning", "-u", os.environ["REDIS_URL"], *words]
    return subprocess.check_output(command, text=True)


class Tickets(BaseHTTPRequestHandler):
    def respond(self, text):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        number = int(self.path[1:])
        sql("DATABASE_URL", f"INSERT INTO tickets VALUES ({number}, {number % 10})")
        redis("SADD", "tickets", str(number))
        if "STATS_DATABASE_URL" in os.environ:
            sql("STATS_DATABASE_URL", f"INSERT INTO visits VALUES ({number})")
        self.respond("")

    def do_GET(self):
        pages = {
            "/db": lambda: sql("DATABASE_URL", "SELECT id FROM tickets"),
            "/redis": lambda: redis("SMEMBERS", "tickets"),
            "/stats": lambda: sql("STATS_DATABASE_URL", "SELECT id FROM visits"),
            "/user": lambda: sql("DATABASE_URL", "SELECT current_user"),
        }
        self.respond(pages.get(self.path, str)())


if sys.argv[1:]:
    sql("DATABASE_URL", "CREATE TABLE IF NOT EXISTS tickets (id int PRIMARY KEY, tenant int)")
    sql("STATS_DATABASE_URL", "CREATE TABLE IF NOT EXISTS visits (id int)")
else:
    ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Tickets).serve_forever()
