"""Writes, reads and renames the files in the shared directory `media`."""

import os
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def respond(self, operation: Callable[[Path], object]) -> None:
        try:
            result = operation(Path(self.path.lstrip("/")))
            status, body = 200, result if isinstance(result, bytes) else b""
        except FileNotFoundError:
            status, body = 404, b"<Code>ENOENT</Code>"
        except OSError as error:
            status, body = 500, f"<Code>{error.strerror}</Code>".encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        self.respond(lambda path: None if self.path == "/up" else path.read_bytes())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if destination := self.headers.get("Destination"):
            self.respond(lambda path: path.rename(destination))
        else:
            self.respond(lambda path: path.write_bytes(body))

    def log_message(self, format: str, *args: object) -> None:
        pass


ThreadingHTTPServer(
    (os.environ["HOST"], int(os.environ["PORT"])), Handler
).serve_forever()
