"""The servers and proxies of bench-crowd.py. Each app takes `?ms=` milliseconds for a page."""

import contextlib
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

INSTANCES = 2
PROXY_PORTS = {"nginx": 8081, "HAProxy": 8082}


@dataclass(frozen=True)
class Server:
    # The default number of requests that one instance works on at a time.
    workers: int
    page_ms: int
    # Empty for PHP, which has a document root instead.
    command: str
    file: str
    source: str
    # The share of its capacity that it must keep in a crowd.
    target: float = 0.95

    @property
    def capacity(self) -> float:
        return INSTANCES * self.workers * 1000 / self.page_ms

    def write(self, folder: Path, name: str) -> None:
        folder.mkdir()
        (folder / self.file).write_text(self.source)
        start = f'command = "{self.command}"' if self.command else 'document_root = "."'
        web = f"[web]\n{start}\ninstances = {INSTANCES}\n"
        (folder / "rung.toml").write_text(f'name = "{name}"\ndomain = "{name}.test"\n{web}')


GUNICORN = """import time
def application(request, respond):
    time.sleep(int(request["QUERY_STRING"][3:] or 0) / 1000)
    respond("200 OK", [("content-length", "2")])
    return [b"ok"]
"""
PUMA = """run ->(request) {
  sleep request["QUERY_STRING"][3..].to_f / 1000
  [200, { "content-length" => "2" }, ["ok"]]
}
"""
# A page blocks the event loop as rendering would, but leaves the CPU to the other contenders.
NODE = """const cell = new Int32Array(new SharedArrayBuffer(4));
require("http").createServer((request, response) => {
  const ms = Number(request.url.split("=")[1] ?? 0);
  if (request.url.startsWith("/poll")) return setTimeout(() => response.end("ok"), ms);
  Atomics.wait(cell, 0, 0, ms);
  response.end("ok");
}).listen(process.env.PORT, process.env.HOST);
"""
# These two accept every request at once, and wait inside for one of four connections.
NODE_POOL = """const waiters = [];
let free = 4;
require("http").createServer(async (request, response) => {
  if (free-- <= 0) await new Promise((resolve) => waiters.push(resolve));
  await new Promise((resolve) => setTimeout(resolve, Number(request.url.split("=")[1] ?? 0)));
  free++;
  waiters.shift()?.();
  response.end("ok");
}).listen(process.env.PORT, process.env.HOST);
"""
FASTAPI = """import fastapi, threading, time
app, pool = fastapi.FastAPI(), threading.Semaphore(4)
@app.get("/")
def page(ms: int = 0):
    with pool:
        time.sleep(ms / 1000)
"""
UVICORN = "exec /usr/bin/python3 -m uvicorn app:app --no-access-log --host $HOST --port $PORT"
PHP = "<?php usleep(1000 * ($_GET['ms'] ?? 0)); echo 'ok';\n"
SERVERS = {
    "gunicorn": Server(1, 100, "exec gunicorn -b $HOST:$PORT app", "app.py", GUNICORN),
    "puma": Server(5, 500, "exec puma -e production -b tcp://$HOST:$PORT", "config.ru", PUMA),
    "node": Server(1, 100, "exec node app.js", "app.js", NODE),
    "php": Server(8, 800, "", "index.php", PHP),
    "node-pool": Server(4, 400, "exec node app.js", "app.js", NODE_POOL, 0.85),
    "fastapi": Server(4, 400, UVICORN, "app.py", FASTAPI, 0.85),
}


def fpm_command(folder: Path, address: str, workers: int) -> list[str]:
    config = folder / f"fpm-{address}.conf"
    pool = f"listen = {address}\nuser = nobody\npm = static\npm.max_children = {workers}\n"
    config.write_text(f"[global]\nerror_log = /dev/null\n[app]\n{pool}")
    return [str(max(Path("/usr/sbin").glob("php-fpm*"))), "--nodaemonize", "-y", str(config)]


def nginx_command(folder: Path, server: Server, listen: str, backends: list[str]) -> list[str]:
    """The defaults, except that the limit on connections is high enough for the crowd."""
    forward = "proxy_pass http://app;"
    if not server.command:
        script = f"fastcgi_param SCRIPT_FILENAME {folder / server.file};"
        forward = f"fastcgi_pass app; include /etc/nginx/fastcgi_params; {script}"
    config = folder / f"nginx-{listen}.conf"
    config.write_text(
        f"daemon off; pid {config}.pid; error_log /dev/null; worker_rlimit_nofile 16384;"
        "events { worker_connections 8192; } http { access_log off;"
        f"upstream app {{ {' '.join(f'server {it};' for it in backends)} }}"
        f"server {{ listen {listen}; location / {{ {forward} }} }} }}"
    )
    return ["nginx", "-c", str(config)]


def haproxy_command(folder: Path, server: Server, listen: str, backends: list[str]) -> list[str]:
    """Each of the two proxies gets just over half of an instance's workers."""
    options = f"maxconn {server.workers // 2 + 1}" + ("" if server.command else " proto fcgi")
    lines = ["global", "maxconn 8000", "fcgi-app php", f"docroot {folder}", "index index.php"]
    # An idle connection would hold a worker of php-fpm.
    lines += ["no option keep-conn"]
    lines += ["listen app", "mode http", f"bind {listen}", "balance leastconn"]
    lines += ["option abortonclose", "timeout queue 3s"]
    lines += [f"timeout {phase} 60s" for phase in ("connect", "client", "server")]
    lines += [] if server.command else ["use-fcgi-app php"]
    lines += [f"server s{number} {it} {options}" for number, it in enumerate(backends)]
    config = folder / f"haproxy-{listen}.cfg"
    config.write_text("\n".join([*lines, ""]))
    return ["haproxy", "-db", "-f", str(config)]


@contextlib.contextmanager
def peer(proxy: str, server: Server, folder: Path, hosts: list[str]) -> Iterator[int]:
    """Runs instances outside Rung, behind one proxy on each host. Yields the proxies' port."""
    port = PROXY_PORTS[proxy]
    server.write(folder, "app")
    backends = [f"{hosts[0]}:{port * 2 + 1000 * number}" for number in range(1, INSTANCES + 1)]
    commands = []
    for backend in backends:
        host, backend_port = backend.split(":")
        shell = ["sh", "-c", f"export HOST={host} PORT={backend_port}; {server.command}"]
        commands.append(shell if server.command else fpm_command(folder, backend, server.workers))
    configure = nginx_command if proxy == "nginx" else haproxy_command
    commands += [configure(folder, server, f"{host}:{port}", backends) for host in hosts]
    with (folder / "log").open("wb") as log:
        processes = [
            subprocess.Popen(it, cwd=folder, stdout=log, stderr=log, start_new_session=True)
            for it in commands
        ]
    try:
        yield port
    finally:
        # A server with a backlog would take minutes to stop gracefully.
        for process in processes:
            subprocess.run(["kill", "-KILL", "--", f"-{process.pid}"], check=False)
            process.wait()
