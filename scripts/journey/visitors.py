"""Visitors of a site: they ask its name servers where it is, as browsers do, read its pages and
write to it, and remember what they were told."""

import http.client
import json
import random
import socket
import ssl
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

SITE = "photos.test"
# A browser tries the next address of a site when one does not answer.
CONNECT = 1.0
ANSWER = 10.0
PATIENCE = 15.0


@dataclass
class Visit:
    """One request and how it went."""

    at: float
    took: float
    writes: bool
    problem: str = ""


def question(name: str) -> bytes:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return struct.pack("!6H", random.randrange(65536), 0x0100, 1, 0, 0, 0) + labels + b"\0\0\x01\0\x01"


def addresses(answer: bytes) -> list[str]:
    """The A records of an answer whose names are all compressed, as Rung sends them."""
    count = struct.unpack("!H", answer[6:8])[0]
    at = answer.index(b"\0", 12) + 5
    found = []
    for _ in range(count):
        kind, length = struct.unpack("!2xH6xH", answer[at : at + 12])
        if kind == 1 and length == 4:
            found.append(socket.inet_ntoa(answer[at + 12 : at + 16]))
        at += 12 + length
    return found


class Names:
    """Where the site is, asked again as often as its answers live."""

    def __init__(self, servers: list[str]) -> None:
        self.servers = servers
        self.known: list[str] = []
        self.asked = 0.0
        # Set once everybody uses HTTPS.
        self.trusts: ssl.SSLContext | None = None
        self.lock = threading.Lock()

    def connect(self, place: str) -> http.client.HTTPConnection:
        """A connection to the site at one of its addresses."""
        connection = http.client.HTTPConnection(place, 8443 if self.trusts else 8080, timeout=CONNECT)
        connection.connect()
        if self.trusts:
            connection.sock = self.trusts.wrap_socket(connection.sock, server_hostname=SITE)
        connection.sock.settimeout(ANSWER)
        return connection

    def look_up(self) -> list[str]:
        with self.lock:
            if time.monotonic() - self.asked < 5 and self.known:
                return list(self.known)
            for server in random.sample(self.servers, len(self.servers)):
                try:
                    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asking:
                        asking.settimeout(0.5)
                        # So that it hears at once of a port that nobody listens on.
                        asking.connect((server, 5300))
                        asking.send(question(SITE))
                        found = addresses(asking.recv(4096))
                except (OSError, ValueError, struct.error):
                    continue
                if found:
                    self.known, self.asked = found, time.monotonic()
                    break
            return list(self.known)


def person(number: int) -> bytes:
    address = {"streetAddress": f"{number} Main St", "city": "Springfield", "state": "IL", "postalCode": 62701}
    whole = {"id": number, "firstName": "Visitor", "lastName": str(number), "address": address, "phoneNumbers": []}
    return json.dumps(whole).encode()


@dataclass
class Visitors:
    """Some that read and some that write, each at a steady pace."""

    names: Names
    readers: int = 12
    writers: int = 3
    every: float = 0.1
    visits: list[Visit] = field(default_factory=list)
    written: set[int] = field(default_factory=set)
    stopping: threading.Event = field(default_factory=threading.Event)
    threads: list[threading.Thread] = field(default_factory=list)
    # Paths of pictures that readers look at as well.
    pictures: list[str] = field(default_factory=list)

    def start(self) -> None:
        for number in range(self.readers + self.writers):
            thread = threading.Thread(target=self.visit, args=(number,), daemon=True)
            thread.start()
            self.threads.append(thread)

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def visit(self, number: int) -> None:
        writes = number < self.writers
        next_id = number
        while not self.stopping.wait(self.every * random.uniform(0.5, 1.5)):
            begun = time.monotonic()
            if writes:
                next_id += self.writers
                problem = self.ask("PUT", f"/people/{next_id}", person(next_id))
                if not problem:
                    self.written.add(next_id)
            else:
                problem = self.ask("GET", random.choice(["/people", *self.pictures[-3:]]))
            self.visits.append(Visit(begun, time.monotonic() - begun, writes, problem))

    def ask(self, method: str, path: str, body: bytes | None = None) -> str:
        """What went wrong, if it still did at the last address that there was time for."""
        end = time.monotonic() + PATIENCE
        problem = "the site has no address"
        while time.monotonic() < end:
            places = self.names.look_up()
            random.shuffle(places)
            for place in places:
                problem = once(self.names, place, method, path, body)
                if not problem or problem.startswith("status"):
                    return problem
            time.sleep(0.05)
        return problem

    def missing(self) -> list[int]:
        """What was acknowledged and is not there."""
        numbers = sorted(self.written)
        with ThreadPoolExecutor(16) as pool:
            problems = pool.map(lambda number: self.ask("GET", f"/people/{number}"), numbers)
            return [number for number, problem in zip(numbers, problems) if problem]


def once(names: Names, place: str, method: str, path: str, body: bytes | None) -> str:
    try:
        connection = names.connect(place)
    except OSError as error:
        return repr(error)
    try:
        fields = {"Host": SITE, "Accept": "application/json", "Content-Type": "application/json"}
        connection.request(method, path, body, fields)
        answer = connection.getresponse()
        answer.read()
        return "" if answer.status == 200 else f"status {answer.status}"
    except (OSError, http.client.HTTPException) as error:
        return repr(error)
    finally:
        connection.close()
