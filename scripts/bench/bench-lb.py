#!/usr/bin/env python3
"""Measures the load balancer beside nginx and HAProxy, in turns, with 64 connections to one app.

Rung and nginx write an access log; HAProxy does not. With --remote, the app is on a second node,
the CPU time of both counts, and two nginx hops joined by TLS compete too. Needs root.
"""

import argparse
import contextlib
import os
import re
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from harness import BIN, Cluster, cluster, record, require, wait_for

BODIES = {"100B": 100, "1MiB": 1 << 20}
HOST = "Host: bench.test"
NGINX = """worker_processes 2; daemon off; pid {files}.pid; error_log stderr crit;
events {{ worker_connections 4096; }}
http {{
    keepalive_requests 1000000000; access_log {log};
    client_body_temp_path {files}.1; proxy_temp_path {files}.2; fastcgi_temp_path {files}.3;
    uwsgi_temp_path {files}.4; scgi_temp_path {files}.5;
    {server}
}}
"""
PROXY = """upstream app {{ server {upstream}; keepalive 128; keepalive_requests 1000000000; }}
    ssl_protocols TLSv1.3; ssl_certificate cert.pem; ssl_certificate_key key.pem;
    server {{ listen {listen} reuseport; location / {{
        proxy_pass {scheme}://app; proxy_http_version 1.1; proxy_ssl_protocols TLSv1.3;
        proxy_buffers 16 64k; proxy_max_temp_file_size 0;
        proxy_set_header Connection ''; proxy_set_header Host $host;
        proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Request-Id $request_id;
    }} }}"""
HAPROXY = r"""global
    nbthread 2
listen app
    bind {listen}
    mode http
    timeout connect 1s
    timeout client 75s
    timeout server 60s
    http-reuse always
    option forwardfor
    unique-id-format %{{+X}}o\ %ci:%cp_%fi:%fp_%Ts_%rt:%pid
    unique-id-header X-Request-Id
    server one {upstream}
"""
MANIFEST = """name = "bench"
domain = "bench.test"
[web]
command = "sed s/ADDRESS/$HOST:$PORT/ nginx.conf >{files} && exec /usr/sbin/nginx -e stderr -p $PWD -c {files}"
instances = 1
health = "/100B"
"""


@dataclass
class Proxy:
    address: str
    pids: list[int]

    def measure(self, body: str, seconds: int) -> tuple[float, float, float]:
        """Requests per second and per CPU second, and the p99 in milliseconds."""
        wrk = ["wrk", "-t1", "-c64", "--latency", "-H", HOST, f"http://{self.address}/{body}"]
        subprocess.check_output([*wrk, "-d1"])
        before = self.cpu_seconds()
        output = subprocess.check_output([*wrk, f"-d{seconds}"], text=True)
        if re.search("Socket errors|Non-2xx", output):
            sys.exit(f"requests failed:\n{output}")
        [(p99, unit, count)] = re.findall(r" 99% +([\d.]+)(\w+)\s+(\d+) requests in", output)
        scale = {"us": 0.001, "ms": 1, "s": 1000}[unit]
        return int(count) / seconds, int(count) / (self.cpu_seconds() - before), float(p99) * scale

    def cpu_seconds(self) -> float:
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)

    def serves(self) -> bool:
        return subprocess.call(["curl", "-fso", os.devnull, "-H", HOST, f"http://{self.address}/100B"]) == 0


def start_rung(rung: Cluster, is_remote: bool) -> Proxy:
    for options in [["--roles", "control,lb"], ["--roles", "web"]] if is_remote else [[]]:
        rung.add_node(*options)
    app, files = rung.folder / "app", rung.folder / "run/app"
    app.mkdir()
    files.parent.mkdir()
    files.parent.chmod(0o777)
    for name, size in BODIES.items():
        (app / name).write_text("x" * size)
    server = "sendfile on; open_file_cache max=16; server { listen ADDRESS reuseport; root .; }"
    (app / "nginx.conf").write_text(NGINX.format(files=files, log="off", server=server))
    (app / "rung.toml").write_text(MANIFEST.format(files=files))
    rung.ctl("deploy", str(app))
    return Proxy(f"{rung.nodes[0].address}:8080", [node.process.pid for node in rung.nodes])


def start_peers(rung: Cluster, cleanup: contextlib.ExitStack) -> dict[str, Proxy]:
    def start(address: str, config: str, *command: str) -> int:
        (rung.folder / address).write_text(config)
        process = cleanup.enter_context(subprocess.Popen([*command, rung.folder / address]))
        cleanup.callback(process.terminate)
        return process.pid

    def nginx(address: str, upstream: str, scheme: str = "http", is_inner: bool = False) -> list[int]:
        files = rung.folder / address
        server = PROXY.format(listen=address + " ssl" * is_inner, upstream=upstream, scheme=scheme)
        log = "off" if is_inner else f"{files}.log combined buffer=64k"
        pid = start(address, NGINX.format(files=files, log=log, server=server), "nginx", "-c")
        workers = Path(f"/proc/{pid}/task/{pid}/children")
        wait_for("the workers of nginx", lambda: len(workers.read_text().split()) == 2)
        return list(map(int, workers.read_text().split()))

    openssl = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=inner -keyout key.pem -out cert.pem"
    subprocess.run(openssl.split(), cwd=rung.folder, check=True, capture_output=True)
    app = f"{rung.nodes[-1].address}:{rung.status()['apps'][0]['web']['instances'][0]['port']}"
    plain, haproxy, outer, inner = (f"{rung.network}.1:{port}" for port in range(18081, 18085))
    peers = {
        "nginx": Proxy(plain, nginx(plain, app)),
        "HAProxy": Proxy(haproxy, [start(haproxy, HAPROXY.format(listen=haproxy, upstream=app), "haproxy", "-f")]),
    }
    if len(rung.nodes) > 1:
        peers["two nginx with TLS"] = Proxy(outer, nginx(inner, app, is_inner=True) + nginx(outer, inner, "https"))
    return peers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, nargs="+", default=[BIN], help="the builds to compare")
    parser.add_argument("--remote", action="store_true")
    parser.add_argument("--bodies", nargs="+", choices=BODIES, default=list(BODIES))
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    require("nginx", "haproxy", "wrk")
    with contextlib.ExitStack() as cleanup:
        proxies: dict[str, Proxy] = {}
        for build in options.bin:
            rung = cleanup.enter_context(cluster(build, nodes=0))
            proxies[str(build) if proxies else "Rung"] = start_rung(rung, options.remote)
        proxies |= start_peers(rung, cleanup)
        for name, proxy in proxies.items():
            wait_for(name, proxy.serves)
        for body in options.bodies:
            rounds = [[it.measure(body, options.seconds) for it in proxies.values()] for _ in range(options.rounds)]
            for index, unit in enumerate(["per second", "per CPU second", "p99 ms"]):
                values = {name: median(it[index] for it in runs) for name, runs in zip(proxies, zip(*rounds))}
                title = f"{body} responses{' across nodes' * options.remote}: {unit}"
                print(title, *(f"{name} {value:.1f}" for name, value in values.items()), sep="; ", flush=True)
                record(title, values, is_cost=unit == "p99 ms")


if __name__ == "__main__":
    main()
