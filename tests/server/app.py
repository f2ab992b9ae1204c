"""The app on the test servers. `GET /FUNCTION/ARGUMENT...` returns the function's result as JSON.

`put_*` returns once the store has acknowledged the write, and `list_*` reads all writes back.
Clients are imported on first use, because each import takes seconds under emulation.
"""

import http.server
import importlib
import json
import os
import socket
import socketserver
import subprocess
import threading
import urllib.parse
from pathlib import Path

ADDRESS = os.environ["HOST"], int(os.environ["PORT"])
FILE_REPEATS = 2000
leaked_threads = []
leak_ends = threading.Event()


def sql(statement):
    psycopg = importlib.import_module("psycopg")
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True, connect_timeout=20) as db:
        cursor = db.execute(statement)
        return [row[0] for row in cursor] if cursor.description else []


def put_sql(number):
    sql(f"INSERT INTO writes VALUES ({int(number)})")


def list_sql():
    return sql("SELECT number FROM writes")


def redis(variable="REDIS_URL"):
    return importlib.import_module("redis").Redis.from_url(os.environ[variable], socket_timeout=20)


def put_redis(number):
    redis().rpush("writes", number)


def list_redis():
    return [int(number) for number in redis().lrange("writes", 0, -1)]


def put_cache(number):
    redis("CACHE_URL").set("write", number)


def broker():
    pika = importlib.import_module("pika")
    return pika.BlockingConnection(pika.URLParameters(os.environ["QUEUE_URL"]))


def put_queue(number):
    persistent = importlib.import_module("pika").BasicProperties(delivery_mode=2)
    with broker() as connection:
        channel = connection.channel()
        channel.queue_declare("writes", durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", "writes", number, persistent)


def list_queue():
    """Acknowledges nothing, so the messages return to the queue."""
    with broker() as connection:
        channel = connection.channel()
        return [int(body) for body in iter(lambda: channel.basic_get("writes")[2], None)]


def put_file(number):
    Path("media", number).write_text(number * FILE_REPEATS)


def list_file():
    files = Path("media").glob("[0-9]*")
    return [int(file.name) for file in files if file.read_text() == file.name * FILE_REPEATS]


def leak_threads(limit):
    leak_ends.clear()
    while len(leaked_threads) < int(limit):
        thread = threading.Thread(target=leak_ends.wait, daemon=True)
        try:
            thread.start()
        except RuntimeError:
            break
        leaked_threads.append(thread)
    return len(leaked_threads)


def end_leak():
    leak_ends.set()
    while leaked_threads:
        leaked_threads.pop().join()


def shell(script):
    return subprocess.getoutput(script)


def can_connect(host, port):
    try:
        socket.create_connection((host, int(port)), timeout=3).close()
    except OSError:
        return False
    return True


def resolve_localhost():
    """Queries systemd-resolved over UDP, for a name that needs no other server."""
    header = bytes.fromhex("0001 0100 0001 0000 0000 0000")
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(10)
        client.sendto(header + b"\x09localhost\0" + bytes.fromhex("0001 0001"), ("127.0.0.53", 53))
        return socket.inet_ntoa(client.recv(512)[-4:])


def instance():
    return {"start": os.environ["RUNG_START"], "address": ADDRESS}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        function, *arguments = map(urllib.parse.unquote, self.path[1:].split("/"))
        try:
            status, result = 200, globals()[function or "instance"](*arguments)
        except Exception as error:  # noqa: BLE001
            status, result = 500, repr(error)
        body = json.dumps(result).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True

    def process_request(self, request, client_address):
        try:
            super().process_request(request, client_address)
        except RuntimeError:  # The leak has reached the task limit.
            self.process_request_thread(request, client_address)


threading.stack_size(512 * 1024)
Server(ADDRESS, Handler).serve_forever()
