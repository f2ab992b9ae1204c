"""Somebody who uploads a photo every second. A worker makes a thumbnail of each."""

import http.client
import re
import struct
import threading
import time
import urllib.parse
import zlib

from visitors import SITE, Names

BOUNDARY = "journey"
# An account's page lists only its latest 100 photos.
ACCOUNTS = 5


def picture(shade: int) -> bytes:
    """A small PNG of one grey."""

    def chunk(kind: bytes, data: bytes) -> bytes:
        return struct.pack("!I", len(data)) + kind + data + struct.pack("!I", zlib.crc32(kind + data))

    size = 16
    rows = (b"\0" + bytes([shade % 256]) * size) * size
    head = struct.pack("!IIBBBBB", size, size, 8, 0, 0, 0, 0)
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", head) + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b"")


class Photographer:
    """An account of the site and what became of its uploads."""

    def __init__(self, names: Names) -> None:
        self.names = names
        self.cookie = ""
        self.cookies: list[str] = []
        self.uploaded = 0
        # The connection was lost after the photo was sent: nobody can know.
        self.unknown = 0
        # Once the home is killed, a distant load balancer reports that loss as 502.
        self.unknown_statuses = {0}
        self.refused: list[str] = []
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.upload, daemon=True)

    def post(self, path: str, kind: str, body: bytes) -> int:
        """The status, or 0 when it is not known what came of it."""
        while True:
            for place in self.names.look_up():
                try:
                    connection = self.names.connect(place)
                except OSError:
                    continue
                try:
                    fields = {"Host": SITE, "Content-Type": kind, "Cookie": self.cookie}
                    connection.request("POST", path, body, fields)
                    answer = connection.getresponse()
                    answer.read()
                    self.cookie = (answer.getheader("Set-Cookie") or self.cookie).split(";")[0]
                    return answer.status
                except (OSError, http.client.HTTPException):
                    return 0
                finally:
                    connection.close()
            time.sleep(0.1)

    def start(self) -> None:
        for number in range(ACCOUNTS):
            form = urllib.parse.urlencode({"name": f"photographer{number}", "password": "a long journey"})
            self.cookie = ""
            status = self.post("/signup", "application/x-www-form-urlencoded", form.encode())
            if status != 303:
                raise SystemExit(f"journey: signing up gave {status}")
            self.cookies.append(self.cookie)
        self.thread.start()

    def upload(self) -> None:
        shade = 0
        while not self.stopping.wait(1):
            shade += 1
            self.cookie = self.cookies[shade % ACCOUNTS]
            head = f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="photo"; filename="p.png"\r\n'
            body = head.encode() + b"Content-Type: image/png\r\n\r\n" + picture(shade) + f"\r\n--{BOUNDARY}--\r\n".encode()
            status = self.post("/photos", f"multipart/form-data; boundary={BOUNDARY}", body)
            self.uploaded += status == 303
            self.unknown += status in self.unknown_statuses
            if status not in {303, *self.unknown_statuses}:
                self.refused.append(f"status {status}")

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()

    def get(self, path: str, cookie: str) -> bytes:
        """The response body, or nothing if no load balancer responds."""
        for place in self.names.look_up():
            try:
                connection = self.names.connect(place)
            except OSError:
                continue
            try:
                connection.request("GET", path, headers={"Host": SITE, "Cookie": cookie})
                return connection.getresponse().read()
            except (OSError, http.client.HTTPException):
                continue
            finally:
                connection.close()
        return b""

    def pictures(self) -> dict[str, str]:
        """The paths of the pictures on the accounts' pages, each with its account's cookie."""
        pattern = re.compile(r'<img src="(/photos/[^"]+)"')
        return {path: it for it in self.cookies for path in pattern.findall(self.get("/", it).decode())}

    def unreadable(self) -> int:
        """Photos on the page whose original is not returned. The query string avoids the CDN's cache."""
        uploads = {picture(shade) for shade in range(256)}
        return sum(self.get(path.removesuffix("/small") + "?check", it) not in uploads for path, it in self.pictures().items())

    def lost(self, patience: float = 60) -> int:
        """Photos that were accepted and are not there, or have no thumbnail after a while."""
        end = time.monotonic() + patience
        while True:
            pictures = self.pictures()
            photos, thumbnails = len(pictures), sum(1 for path in pictures if path.endswith("/small"))
            if (thumbnails >= self.uploaded and thumbnails == photos) or time.monotonic() > end:
                return max(self.uploaded - thumbnails, photos - thumbnails, 0)
            time.sleep(0.2)
