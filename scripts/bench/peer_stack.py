"""The servers that Rung replaces, with the app of site-load behind them.

The plain stack has one standby for PostgreSQL and one for Redis, and no encryption. In the replicated one,
each of three addresses is a machine with an app, HAProxy, PgBouncer, Sentinel and a replica of each store.
As in Rung, two have a load balancer, the first has the primaries and the cache, and only connections
between machines are encrypted. A server's TLS port is its plain port plus 10000.
"""

import argparse
import contextlib
import importlib
import os
import shutil
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pika  # type: ignore[import-untyped]
import psycopg
from harness import lease_network, wait_for
from one_site import SITE_LOAD, TABLE, fill

queues = importlib.import_module("bench-queue")
databases = importlib.import_module("db_contenders")

CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
NGINX = """daemon off; worker_processes auto; pid {home}/nginx.pid; error_log stderr;
events {{}}
http {{
    access_log {home}/access.log; sendfile on;
    proxy_cache_path {home}/cache keys_zone=assets:1m;
    upstream app {{ {local} keepalive 64; }}
    {remote}
    server {{
        listen {host}:8080;
        location / {{
            proxy_pass {target}; proxy_cache assets; proxy_cache_key $uri;
            proxy_http_version 1.1; proxy_set_header Connection "";
            proxy_ssl_verify on; proxy_ssl_trusted_certificate {pem}; proxy_ssl_name localhost;
        }}
    }}
}}"""
# One upstream cannot mix plain and encrypted servers.
NGINX_REMOTE = """upstream remote {{ server {}:18000; server {}:18000; keepalive 64; }}
    split_clients $request_id $target {{ 33.33% http://app; * https://remote; }}"""
PGBOUNCER = """[databases]
bench = {server} user=bench
[pgbouncer]
listen_addr = {host}
unix_socket_dir =
auth_type = any
pool_mode = session
default_pool_size = 100
server_tls_sslmode = {sslmode}
server_tls_ca_file = {pem}
"""
# The checks find the primaries. PostgreSQL's logs in, reads `in_hot_standby` and logs out.
HAPROXY = r"""defaults
    timeout connect 5s
    timeout client 1h
    timeout server 1h
    default-server inter 3s on-marked-down shutdown-sessions ca-file {pem}
listen app
    bind {host}:18000 ssl crt {pem}
    server app {host}:8000
listen cache
    bind {host}:7380
    server cache {first}:16380 ssl
listen postgres
    bind {host}:7432
    option tcp-check
    tcp-check send-binary 0000001400030000757365720062656e63680000
    tcp-check expect binary 696e5f686f745f7374616e646279006f6666
    tcp-check send-binary 5800000004
{postgres}
listen redis
    bind {host}:7381
    option tcp-check
    tcp-check send "AUTH bench\r\nROLE\r\nQUIT\r\n"
    tcp-check expect string master
{redis}
"""
REDIS = 'bind {host}\nport {port}\ndir {home}\nsave ""\nrequirepass bench\n'
REDIS_TLS = "tls-port 1{port}\ntls-cert-file {pem}\ntls-key-file {pem}\ntls-ca-cert-file {pem}\ntls-auth-clients no\ntls-replication yes\n"
DURABLE = "appendonly yes\nappendfsync always\nmasterauth bench\nreplica-announce-ip {host}\n"
REPLICA = "replicaof {first} {primary}\n"
SENTINEL = """sentinel monitor site {first} 16381 2
sentinel auth-pass site bench
sentinel down-after-milliseconds site 5000
sentinel announce-ip {host}
"""
ERLANG_TLS = """[{{server, [{{certfile, "{0}"}}]}}, {{client, [{{cacertfile, "{0}"}}, {{verify, verify_peer}}]}}]."""


class Postgres(databases.Postgres):  # type: ignore[misc,name-defined]
    def call(self, index: int, program: str, *arguments: str) -> Any:
        """A spread checkpoint would delay the first standby by 90 s."""
        return super().call(index, program, *arguments, *["--checkpoint=fast"] * (program == "pg_basebackup"))


def is_listening(address: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def create_certificate(folder: Path) -> Path:
    """One file with a key, its certificate and the CA's, which PostgreSQL's user may read."""
    databases.run(f"{CERTIFICATE}-ca -keyout ca.key -out ca.pem".split(), cwd=folder)
    signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost"
    pem = folder / "tls.pem"
    pem.touch(0o600)
    pem.write_text(databases.run(f"{CERTIFICATE} {signed} -keyout -".split(), cwd=folder) + (folder / "ca.pem").read_text())
    shutil.chown(pem, databases.NOBODY)
    return pem


def encrypt_postgres(port: int, pem: Path) -> None:
    primary = f"host=127.0.0.1 port={port} user=bench sslmode=verify-ca sslrootcert={pem} sslcert={pem} sslkey={pem}"
    settings = {"ssl": "on", "ssl_cert_file": pem, "ssl_key_file": pem, "primary_conninfo": primary}
    for server in range(port, port + 3):
        with psycopg.connect(host="127.0.0.1", port=server, user="bench", autocommit=True) as db:
            for name, value in settings.items():
                db.execute(f"ALTER SYSTEM SET {name} = '{value}'")
            db.execute("SELECT pg_reload_conf()")


def verify(first: str, postgres: Any, rabbitmq: Any) -> None:
    """Exits unless each store has three replicas that are connected by TLS."""

    def redis(port: int, *command: str) -> str:
        return str(databases.run(["redis-cli", "-h", first, "-p", str(port), "-a", "bench", *command]))

    standbys = "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE ssl AND sync_state = 'quorum'"
    wait_for("two PostgreSQL standbys with TLS", lambda: int(postgres.sql(standbys)) == 2)
    wait_for("two Redis replicas", lambda: redis(6381, "INFO", "replication").count("state=online") == 2)
    wait_for("their TLS", lambda: redis(6381, "CLIENT", "LIST", "TYPE", "replica").count(f"laddr={first}:16381") == 2)
    wait_for("three Sentinels", lambda: "slaves=2,sentinels=3" in redis(6382, "INFO", "sentinel"))
    links = "[element(4, proplists:get_value(address, Link)) || {Node, Link} <- element(2, net_kernel:nodes_info()), lists:member(Node, nodes())]."
    wait_for("RabbitMQ's TLS", lambda: rabbitmq.control(0, "eval", links).strip() == "[tls,tls]")
    wait_for("three replicas of the queue", lambda: rabbitmq.control(0, "list_queues", "online").count("@localhost") == 3)


@contextlib.contextmanager
def stack(rows: int, replicated: bool) -> Iterator[tuple[list[str], list[int], list[dict[str, str]]]]:
    """Yields the addresses of nginx, the processes of all servers except the app, and the variables of each instance."""
    with contextlib.ExitStack() as cleanup:
        network = cleanup.enter_context(lease_network()).getsockname()[0].removesuffix(".1")
        hosts = [f"{network}.{number}" for number in (11, 12, 13)]
        first, balancers, port = hosts[0], hosts[: 1 + replicated], 25442 if replicated else 25432
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="rung-")))
        folder.chmod(0o755)
        for name in ("rabbitmq", "servers", "apps"):
            (folder / name).mkdir()
        pem = create_certificate(folder)
        programs = argparse.Namespace(postgres=str(max(Path("/usr/lib/postgresql").glob("*/bin"))))
        postgres = Postgres(programs, folder, port, 2 + replicated, None)
        cleanup.callback(postgres.end)
        erlang = ""
        if replicated:
            encrypt_postgres(port, pem)
            (folder / "erlang.conf").write_text(ERLANG_TLS.format(pem))
            erlang = f"-proto_dist inet_tls -ssl_dist_optfile {folder}/erlang.conf"
        flags = {"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": erlang, "RABBITMQ_CTL_ERL_ARGS": erlang}
        with mock.patch.dict(os.environ, flags):
            rabbitmq = queues.RabbitMQ("", str(folder / "rabbitmq"), 3)
        cleanup.callback(rabbitmq.end)
        rabbitmq.environments[0] |= flags
        # Once a minute, each server would boot another Erlang VM to ensure that epmd runs. That takes
        # 0.3 CPU seconds, which would dominate any short sample that includes it.
        rabbitmq.control(0, "eval", "rpc:multicall(supervisor, terminate_child, [rabbit_sup, rabbit_epmd_monitor_sup]).")
        servers, apps = (queues.Servers(str(folder / name)) for name in ("servers", "apps"))
        cleanup.callback(servers.end)
        cleanup.callback(apps.end)

        def start(command: str, host: str, template: str, **values: object) -> None:
            (home := folder / str(len(servers.processes))).mkdir()
            (home / "conf").write_text(template.format(host=host, first=first, home=home, pem=pem, **values))
            servers.start(command.format(home / "conf").split())

        instances = []
        redis = REDIS + REDIS_TLS * replicated
        start("redis-server {}", first, redis, port=6380)
        for host in hosts[: 2 + replicated]:
            start("redis-server {}", host, redis + DURABLE + REPLICA * (host != first), port=6381, primary=6381 + 10000 * replicated)
        for number, host in enumerate(hosts):
            proxy, is_remote = host if replicated else first, replicated and host != first
            if replicated:
                standbys = "\n".join(f"    server pg{it} 127.0.0.1:{port + it} check" for it in range(3))
                replicas = "\n".join(f"    server {it} {it}:{'6381' if it == host else '16381 ssl'} check" for it in hosts)
                start("haproxy -f {}", host, HAPROXY, postgres=standbys, redis=replicas)
                start("redis-server {} --sentinel", host, redis + SENTINEL, port=6382)
            if proxy == host:
                server = f"host={host} port=7432" if replicated else f"host=127.0.0.1 port={port}"
                start("pgbouncer -q -u nobody {}", host, PGBOUNCER, server=server, sslmode="verify-ca" if is_remote else "disable")
            if host in balancers:
                local = " ".join(f"server {it}:8000;" for it in ([host] if replicated else hosts))
                remote = NGINX_REMOTE.format(*(it for it in hosts if it != host)) * replicated
                start("nginx -c {}", host, NGINX, local=local, remote=remote, target="$target" if replicated else "http://app")
            variables = {
                "HOST": host,
                "PORT": "8000",
                "KEYS": str(rows),
                "DATABASE_URL": f"postgres://bench@{proxy}:6432/bench",
                "CACHE_URL": f"redis://default:bench@{proxy}:{7380 if is_remote else 6380}",
                "REDIS_URL": f"redis://default:bench@{proxy}:{7381 if replicated else 6381}",
                "REDIS_WAIT": "1",
                "QUEUE_URL": f"amqp://guest:guest@127.0.0.1:{rabbitmq.environments[number * replicated]['RABBITMQ_NODE_PORT']}/%2f",
            }
            apps.start([str(SITE_LOAD), "app"], variables)
            instances.append(variables)
        wait_for("the servers", lambda: all(is_listening(first, it) for it in (6380, 6381, 6432, 8000, 8080)))
        with pika.BlockingConnection(pika.URLParameters(rabbitmq.url)) as connection:
            connection.channel().queue_declare("jobs", durable=True, arguments={"x-queue-type": "quorum"})
        if replicated:
            verify(first, postgres, rabbitmq)
        with psycopg.connect(host="127.0.0.1", port=port, user="bench", autocommit=True) as db:
            db.execute(TABLE)
            fill(db, rows)
            db.execute("VACUUM ANALYZE")
        yield balancers, [it.pid for it in postgres.servers + rabbitmq.processes + servers.processes], instances
