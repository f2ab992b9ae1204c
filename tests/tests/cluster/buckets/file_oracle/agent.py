"""Runs file operations in `media`, one for each line. Each connection is a process with one open file."""

import errno
import fcntl
import hashlib
import os
import random
import signal
import socketserver
from pathlib import Path


def data(size: str, seed: str) -> bytes:
    return random.Random(seed).randbytes(int(size))


def digest(content: bytes) -> str:
    return f"{len(content)}:{hashlib.sha256(content).hexdigest()[:12]}"


def race(tag: str, rounds: int) -> None:
    for index in range(rounds):
        with open("race.log", "a") as log:
            log.write(f"{tag} {index} {'x' * 900}\n")
        with open(os.open("race.count", os.O_RDWR | os.O_CREAT), "r+") as counter:
            fcntl.flock(counter, fcntl.LOCK_EX)
            value = int(counter.read() or 0)
            counter.seek(0)
            counter.write(str(value + 1))


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True
    file = -1

    def run(self, words: list[str]) -> object:
        match words:
            case ["open", name, flag]:
                self.file = os.open(name, os.O_RDWR | os.O_CREAT | getattr(os, flag))
            case ["close"]:
                os.close(self.file)
            case ["sync"]:
                os.fsync(self.file)
            case ["flock", kind]:
                fcntl.flock(self.file, getattr(fcntl, kind) | fcntl.LOCK_NB)
            case ["write", offset, size, seed]:
                os.lseek(self.file, int(offset), os.SEEK_SET)
                assert os.write(self.file, data(size, seed)) == int(size)
            case ["truncate", size]:
                os.ftruncate(self.file, int(size))
            case ["read"]:
                return digest(os.pread(self.file, os.fstat(self.file).st_size + 1, 0))
            case ["rewrite", name, size, seed]:
                Path(name).write_bytes(data(size, seed))
            case ["rename", old, new]:
                os.rename(old, new)
            case ["unlink", name]:
                os.unlink(name)
            case ["cat", name]:
                return digest(Path(name).read_bytes())
            case ["sorted", name]:
                return digest(b"".join(sorted(Path(name).read_bytes().splitlines())))
            case ["list"]:
                return [(path.name, digest(path.read_bytes())) for path in sorted(Path().iterdir())]
            case ["race", tag, rounds]:
                race(tag, int(rounds))
            case ["kill"]:
                os.kill(os.getpid(), signal.SIGKILL)
            case ["GET", *_]:
                return "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r"
            case _:
                return "unknown"
        return "ok"

    def handle(self) -> None:
        os.chdir("media")
        # The parent confirms a kill when the child has exited, and starts another.
        while os.fork():
            if not os.WIFSIGNALED(os.wait()[1]):
                return
            self.wfile.write(b"ok\n")
        for line in self.rfile:
            try:
                result = self.run(line.decode().split())
            except OSError as error:
                result = errno.errorcode[error.errno or 0]
            self.wfile.write(f"{result}\n".encode())
            if line.startswith(b"GET"):
                return


socketserver.ForkingTCPServer.allow_reuse_address = True
server = socketserver.ForkingTCPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler)
print(server.server_address[1], flush=True)
server.serve_forever()
