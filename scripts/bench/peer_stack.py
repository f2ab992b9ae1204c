"""The servers that Rung replaces, with the app of one_site.py behind them.

As in Rung, a write is acknowledged when two servers have synced it: PostgreSQL has a synchronous
standby, Redis a replica that the app waits for, and RabbitMQ a quorum queue on three servers.
"""

import argparse
import contextlib
import importlib
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import psycopg
from harness import lease_network, wait_for
from one_site import APP, TABLE, fill

queues = importlib.import_module("bench-queue")
databases = importlib.import_module("db_contenders")

POSTGRES_PORT = 25432
NGINX = """daemon off; worker_processes auto; pid {folder}/nginx.pid; error_log stderr;
events {{}}
http {{
    access_log {folder}/access.log; sendfile on;
    proxy_cache_path {folder}/cache keys_zone=assets:1m;
    upstream app {{ {servers} keepalive 64; }}
    server {{
        listen {address}:8080;
        location / {{
            proxy_pass http://app; proxy_cache assets;
            proxy_http_version 1.1; proxy_set_header Connection "";
        }}
    }}
}}"""
PGBOUNCER = """[databases]
bench = host=127.0.0.1 port={port} user=bench
[pgbouncer]
listen_addr = {address}
unix_socket_dir =
auth_type = any
pool_mode = session
default_pool_size = 100
"""


def is_listening(address: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


@contextlib.contextmanager
def stack(rows: int) -> Iterator[tuple[str, list[int]]]:
    """Yields the address of nginx, and the processes of all servers except the app."""
    with contextlib.ExitStack() as cleanup:
        address = cleanup.enter_context(lease_network()).getsockname()[0]
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="rung-")))
        folder.chmod(0o755)
        for name in ("rabbitmq", "servers", "apps"):
            (folder / name).mkdir()
        programs = argparse.Namespace(postgres=str(max(Path("/usr/lib/postgresql").glob("*/bin"))))
        postgres = databases.Postgres(programs, folder, POSTGRES_PORT, 2, None)
        cleanup.callback(postgres.end)
        rabbitmq = queues.RabbitMQ("", str(folder / "rabbitmq"), 3)
        cleanup.callback(rabbitmq.end)
        servers, apps = (queues.Servers(str(folder / name)) for name in ("servers", "apps"))
        cleanup.callback(servers.end)
        cleanup.callback(apps.end)

        (folder / "pgbouncer.ini").write_text(PGBOUNCER.format(port=POSTGRES_PORT, address=address))
        servers.start(["pgbouncer", "-q", "-u", "nobody", f"{folder}/pgbouncer.ini"])
        durable = "--appendonly yes --appendfsync always"
        follower = f"{durable} --replicaof {address} 6381 --masterauth bench"
        for port, options in ((6380, ""), (6381, durable), (6382, follower)):
            (folder / str(port)).mkdir()
            options += f" --bind {address} --port {port} --dir {folder}/{port} --requirepass bench"
            servers.start(["redis-server", "--save", "", *options.split()])
        variables = {
            "HOST": address,
            "KEYS": str(rows),
            "UPLOADS": "0",
            "DATABASE_URL": f"postgres://bench@{address}:6432/bench",
            "CACHE_URL": f"redis://default:bench@{address}:6380",
            "REDIS_URL": f"redis://default:bench@{address}:6381",
            "REDIS_URL_WAIT": "1",
            "QUEUE_URL": rabbitmq.url,
        }
        ports = [8001, 8002, 8003]
        for port in ports:
            apps.start(["/usr/bin/python3", str(APP)], variables | {"PORT": str(port)})
        upstream = " ".join(f"server {address}:{port};" for port in ports)
        nginx = folder / "nginx.conf"
        nginx.write_text(NGINX.format(folder=folder, servers=upstream, address=address))
        servers.start(["nginx", "-c", str(nginx)])
        ports += [6380, 6381, 6382, 6432, 8080]
        wait_for("the servers", lambda: all(is_listening(address, port) for port in ports))
        with psycopg.connect(variables["DATABASE_URL"], autocommit=True) as db:
            db.execute(TABLE)
            fill(db, rows)
            db.execute("VACUUM ANALYZE")
        yield address, [it.pid for it in postgres.servers + rabbitmq.processes + servers.processes]
