"""An app that fails every request but its health check if it has a file named `broken`."""

import os
from http.server import BaseHTTPRequestHandler, HTTPServer

MARKUP = "<img src=//outside.test/log onerror=alert(1)></span><script>alert(2)</script>"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        fails = self.path != "/up" and os.path.exists("broken")
        if fails:
            print(f"\x1b[31mcheckout failed\x1b[0m: {MARKUP}")
        self.send_response(500 if fails else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


print("shop is ready")
HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
