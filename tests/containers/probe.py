"""Runs in a container, and responds to `/report` with what it sees."""

import ctypes
import errno
import http.server
import ipaddress
import json
import os
import resource
import signal
import socket
import subprocess
import sys
from pathlib import Path

OUTSIDE = sys.argv[1]
LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWUSER, IO_URING_SETUP = 0x10000000, 425


def shell(command):
    return subprocess.run(command, shell=True, capture_output=True, text=True, check=False).stdout.strip()


def attempt(action):
    try:
        return action()
    except OSError as error:
        return type(error).__name__


def receive(port):
    with socket.create_connection((OUTSIDE, port), 20) as server:
        return server.recv(99).decode()


def system_call(name, *arguments):
    """In a child, because it may succeed."""
    if (child := os.fork()) == 0:
        os._exit(ctypes.get_errno() if getattr(LIBC, name)(*arguments) < 0 else 0)
    return errno.errorcode.get(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), "allowed")


def report(connection):
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    name, peer = socket.gethostname(), ipaddress.ip_address(connection.getpeername()[0])
    return {
        "Visitor's address": [peer.is_loopback, peer.is_private, str(peer) in shell("ip route | grep default").split()],
        "Interfaces": shell("ls /sys/class/net | grep -E '^(eth|lo|vrung)'"),
        "Source address": attempt(lambda: receive(9000)),
        "Refused connection": attempt(lambda: receive(9001)),
        "Reset connection": attempt(lambda: receive(9002)),
        "Ping socket": attempt(lambda: socket.socket(type=socket.SOCK_DGRAM, proto=socket.IPPROTO_ICMP).close()),
        "Port below 1024": attempt(lambda: socket.create_server(("", 53)).close()),
        "Host name": [name == os.environ.get("HOSTNAME"), name == shell("cat /etc/hostname")],
        "Own address": socket.gethostbyname(name) == connection.getsockname()[0],
        "Name server": shell("grep -c 127.0.0.11 /etc/resolv.conf"),
        "User": [shell("id"), os.environ["HOME"], os.getcwd(), status["Umask"]],
        "User IDs": shell("wc -l </proc/self/uid_map"),
        "Set-user-ID": [shell("/effective -u"), status["NoNewPrivs"]],
        "Capabilities": status["CapBnd"],
        "Effective capabilities": [status["CapEff"], status["CapAmb"]],
        "Seccomp": [status["Seccomp"], system_call("syscall", IO_URING_SETUP, 0, 0), system_call("acct", None)],
        "User namespaces": system_call("unshare", CLONE_NEWUSER),
        "Memory limit": shell("cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes"),
        "Open files": resource.getrlimit(resource.RLIMIT_NOFILE)[0] >= 4096,
        "Shared memory": os.statvfs("/dev/shm").f_blocks,
        "Devices": sorted(set(os.listdir("/dev")) - {"core"}),
        "Variables": sorted(os.environ),
        "Signals": [os.getpid(), status["SigBlk"]],
    }


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(report(self.connection) if self.path == "/report" else {}).encode())


signal.signal(signal.SIGUSR1, lambda *_: sys.exit("received the stop signal"))
http.server.HTTPServer(("", 8000), Handler).serve_forever()
