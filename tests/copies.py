"""Tests `ctl redis cp` against real servers, and `ctl files cp --sync` against rclone.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/copies.py Redis
"""

# test: ci; redis::copy Redis
# test: long; redis::copy_versions Versions
# test: long; redis::copy_failover Failover
# test: slice; buckets::sync Files

import itertools
import json
import os
import socket
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import redis
from harness import BIN, cluster, wait_for

MANIFEST = "name = 'shop'\n[cron.idle]\nschedule = '@yearly'\ncommand = 'true'\n"
PASSWORD = "only@for/tests"
PORTS = itertools.count(6390)
SAMPLES = [
    "SET session 1 EX 9999",
    "HSET hash a 1 b two",
    "RPUSH list a b",
    "SADD set a b",
    "SADD numbers 1 2",
    "ZADD scores 1.5 a inf b",
    "PFADD visitors a",
    "XGROUP CREATE empty g $ MKSTREAM",
    *(f"XADD {key} {n}-1 n {n}" for key in ("jobs", "trimmed") for n in range(7, 13)),
    "XGROUP CREATE jobs g 0",
    "XGROUP CREATE trimmed g 0",
    "XREADGROUP GROUP g ada COUNT 4 STREAMS jobs trimmed > >",
    "XCLAIM jobs g bob 0 8-1 RETRYCOUNT 5",
    "XGROUP CREATECONSUMER jobs g idle",
    "XDEL jobs 9-1 12-1",
    "XTRIM trimmed MAXLEN 4",
    "EXPIRE jobs 5000",
]


def fill(server, count, size=100, ttl="9999999"):
    server.eval(f"for n = 1, {count} do redis.call('SET', 'k' .. n, string.rep('x', {size}), 'PX', {ttl}) end", 0)


def stream_state(server, key):
    """What DEBUG DIGEST omits."""
    info = server.xinfo_stream(key, full=True)
    history = [info[name] for name in ("last-generated-id", "max-deleted-entry-id", "entries-added")]
    consumers = [(it["name"], it["pending"]) for it in server.xinfo_consumers(key, "g")]
    return history, server.xinfo_groups(key), [it["pending"] for it in info["groups"]], consumers


def is_listening(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


class Fixture(unittest.TestCase):
    nodes, sections = 1, "[redis]\nmemory = '32MB'\n"

    @classmethod
    def setUpClass(cls):
        cls.rung = cls.enterClassContext(cluster(BIN, cls.nodes))
        cls.folder, cls.host = cls.rung.folder, f"{cls.rung.network}.2"
        (cls.folder / "shop").mkdir()
        (cls.folder / "shop/rung.toml").write_text(MANIFEST + cls.sections)
        cls.rung.ctl("deploy", str(cls.folder / "shop"))

    def ctl(self, line, status=0, **variables):
        """Returns the JSON result, if there is one, and standard error."""
        command = [self.folder / "ctl", "--data", self.rung.nodes[0].data, "-o", "json", *line.split()]
        result = subprocess.run(
            command, cwd=self.folder, env=os.environ | variables, capture_output=True, text=True, timeout=300, check=False
        )
        self.assertEqual(result.returncode, status, result)
        self.assertNotIn(PASSWORD, result.stdout + result.stderr)
        return json.loads(result.stdout or "{}"), result.stderr


class RedisFixture(Fixture):
    def setUp(self):
        self.store = self.enterContext(redis.from_url(self.rung.ctl("redis", "url", "shop").strip()))
        self.store.flushall()

    def server(self, options="", program="redis-server"):
        port = next(PORTS)
        options = f"--bind {self.host} --port {port} --requirepass {PASSWORD} --enable-debug-command yes {options}"
        process = subprocess.Popen([program, "--save", "", *options.split()], cwd=self.folder, stdout=subprocess.DEVNULL)
        self.addCleanup(self.enterContext(process).kill)
        wait_for(program, lambda: is_listening(self.host, port))
        client = redis.Redis(self.host, port, password=PASSWORD, single_connection_client=True)
        return self.enterContext(client), f"redis://:{PASSWORD}@{self.host}:{port}/0"

    def copy(self, arguments, status=0):
        result, _ = self.ctl(f"redis cp {arguments}", status)
        return result["copied"], result["refused"]

    def round_trip(self, program):
        (old, old_url), (back, back_url) = self.server(program=program), self.server(program=program)
        for database in (15, 0):
            old.select(database)
            old.mset({b"\xff\r\n": os.urandom(700_000), b"": b""})
            for line in SAMPLES:
                old.execute_command(*line.split())
        count = 2 * old.dbsize()
        self.store.mset({"jobs": "mine", "list": "mine"})
        self.assertEqual(self.copy(f"{old_url} shop --dry-run", 3), (0, 0))
        self.assertEqual(self.copy(f"{old_url} shop", 1), (count - 2, 2))
        self.assertEqual(self.store.mget("jobs", "list"), [b"mine"] * 2)
        self.assertEqual(self.copy(f"{old_url} shop --replace"), (count, 0))
        self.assertEqual(self.copy(f"shop {back_url}"), (count, 0))
        self.assertEqual(back.execute_command("DEBUG", "DIGEST"), old.execute_command("DEBUG", "DIGEST"))
        for key in ("jobs", "trimmed", "empty"):
            self.assertEqual(stream_state(back, key), stream_state(old, key))
        for key in ("session", "jobs"):
            self.assertAlmostEqual(back.ttl(key), old.ttl(key), delta=30)


class Redis(RedisFixture):
    def test_every_type_and_database_survives_a_round_trip(self):
        self.round_trip("redis-server")

    def test_keys_expire_during_the_copy(self):
        old, url = self.server()
        fill(old, 20_000, ttl="n % 20 == 0 and 9999999 or math.ceil(n / 20)")
        self.assertEqual(self.copy(f"{url} shop")[1], 0)
        self.assertEqual(self.store.exists(*(f"k{n}" for n in range(20, 20_001, 20))), 1000)
        wait_for("the other keys to expire", lambda: len(self.store.keys()) == 1000)

    def test_no_database_is_omitted_silently(self):
        old, url = self.server("--databases 32")
        for database in (0, 20):
            old.select(database)
            old.set("database", database)
        self.assertIn("--db FROM:TO", self.ctl(f"redis cp {url} shop", 5)[1])
        self.assertIn("--db 20:0", self.ctl(f"redis cp {url[:-1]}20 shop", 2)[1])
        self.assertIn("database 0: 1 key, not selected", self.ctl(f"redis cp {url} shop --db 20:0")[1])
        self.assertEqual(self.store.get("database"), b"20")

    def test_a_refused_key_is_named_and_a_full_store_stops_the_copy(self):
        old, url = self.server()
        old.mset({"long" * 5000: 1, "short": 1})
        self.assertIn("refused longlong", self.ctl(f"redis cp {url} shop", 1)[1])
        self.assertEqual(self.store.keys(), [b"short"])
        self.store.set("large", os.urandom(100_000))
        old.config_set("maxmemory", 1)
        self.assertRegex(self.ctl(f"redis cp shop {url}", 5)[1], "the copy stopped.*OOM.*maxmemory")

    def test_a_destination_that_evicts_keys_fails_the_copy(self):
        new, url = self.server("--maxmemory 6mb --maxmemory-policy volatile-lru")
        fill(self.store, 10_000, size=1000)
        self.assertRegex(self.ctl(f"redis cp shop {url}", 5)[1], r"evicted \d+ keys.*maxmemory")
        # Earlier evictions do not count.
        new.config_set("maxmemory", "60mb")
        self.assertEqual(self.copy(f"shop {url} --replace"), (10_000, 0))
        self.assertEqual(new.dbsize(), 10_000)

    def test_a_certificate_that_names_no_host_needs_the_flag(self):
        request = "openssl req -x509 -newkey rsa:2048 -nodes -keyout any.key -out any.crt -subj /CN=instance"
        subprocess.run(request.split(), cwd=self.folder, check=True, capture_output=True)
        port = next(PORTS)
        old, _ = self.server(f"--tls-port {port} --tls-cert-file any.crt --tls-key-file any.key --tls-auth-clients no")
        fill(old, 10)
        arguments = f"rediss://:{PASSWORD}@{self.host}:{port} shop"
        self.assertIn("--insecure", self.ctl(f"redis cp {arguments} --ca any.crt", 6)[1])
        self.assertEqual(self.copy(f"{arguments} --insecure"), (10, 0))

    def test_tls_and_passwords(self):
        request = "openssl req -x509 -newkey ed25519 -nodes -keyout tls.key -out tls.crt -subj /CN=old"
        extensions = f"-addext subjectAltName=IP:{self.host} -addext basicConstraints=CA:FALSE"
        subprocess.run(f"{request} {extensions}".split(), cwd=self.folder, check=True, capture_output=True)
        port = next(PORTS)
        old, url = self.server(f"--tls-port {port} --tls-cert-file tls.crt --tls-key-file tls.key --tls-auth-clients no")
        fill(old, 3000)
        (self.folder / "password").write_text(f"{PASSWORD}\r\n", encoding="utf-16")
        line = f"redis cp rediss://default@{self.host}:{port} shop --password-file password"
        self.assertIn("certificate", self.ctl(line, 6)[1])
        self.assertEqual(self.ctl(line, SSL_CERT_FILE="tls.crt")[0]["copied"], 3000)
        self.assertEqual(self.ctl(f"{line} --ca tls.crt --replace")[0]["copied"], 3000)
        self.assertIn("CA file", self.ctl(f"{line} --ca password", 2)[1])
        self.assertIn("WRONGPASS", self.ctl(f"redis cp {url.replace(PASSWORD, PASSWORD * 2)} shop", 5)[1])
        self.ctl(f"redis cp {url}?x shop", 2)


class Versions(RedisFixture):
    def check(self, program):
        if not Path(program).exists():
            print(f"\nSKIPPED {self.id()}: {program} is not installed")
            return
        self.round_trip(program)
        old, url = self.server(program=program)
        for key in ("expiring", "persisted"):
            old.hset(key, mapping={"a": 1, "b": 2})
            old.hexpire(key, 9999, "a")
        old.hpersist("persisted", "a")
        self.assertEqual(self.copy(f"{url} shop", 1), (1, 1))
        self.assertEqual((self.store.hgetall("persisted"), self.store.ttl("persisted")), (old.hgetall("persisted"), -1))
        # Other tools send dumps unchanged.
        old.sadd("direct", "a")
        self.store.restore("direct", 0, old.dump("direct"))
        with self.assertRaisesRegex(redis.ResponseError, "version"):
            self.store.restore("expiring", 0, old.dump("expiring"))

    def test_redis_8(self):
        self.check("/opt/redis8/bin/redis-server")

    def test_valkey_9(self):
        self.check("/opt/valkey9/bin/valkey-server")


class Failover(RedisFixture):
    nodes = 3

    def test_a_copy_continues_in_both_directions_when_the_primary_is_killed(self):
        (old, old_url), (back, back_url) = self.server(), self.server()
        fill(old, 100_000)
        for arguments, destination in ((f"{old_url} shop", self.store), (f"shop {back_url}", back)):
            wait_for("the replicas", lambda: self.rung.ctl("can-lose", "1"))
            wait_for("the promotion", lambda: self.rung.ctl("promote", "n2", "--database", "redis/shop") or True)
            with ThreadPoolExecutor() as threads:
                copy = threads.submit(self.copy, arguments)
                wait_for("the first keys", destination.dbsize)
                self.rung.nodes[1].kill()
                self.assertEqual(copy.result(), (100_000, 0))
            self.rung.nodes[1].start()
        self.assertEqual(back.execute_command("DEBUG", "DIGEST"), old.execute_command("DEBUG", "DIGEST"))


class OneObject(BaseHTTPRequestHandler):
    """A bucket with the object `note`, on a server whose clock differs by `offset` seconds."""

    def date_time_string(self, timestamp=None):
        return super().date_time_string(time.time() + self.server.offset)

    def do_HEAD(self, body=None):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body or self.server.content)))
        self.end_headers()

    def do_GET(self):
        body = self.server.content
        if "?" in self.path:
            uploaded = time.strftime("%FT%TZ", time.gmtime(self.server.uploaded))
            entry = f"<Key>note</Key><LastModified>{uploaded}</LastModified><Size>{len(body)}</Size>"
            body = f"<ListBucketResult><Contents>{entry}</Contents></ListBucketResult>".encode()
        self.do_HEAD(body)
        self.wfile.write(body)


class Files(Fixture):
    sections = "[files]\n"

    def sync(self, arguments, status=0):
        result, _ = self.ctl(f"files cp --sync {arguments}", status)
        return result["objects"], result["unchanged"]

    def write(self, name, content, nanoseconds):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        os.utime(path, ns=(nanoseconds, nanoseconds))

    def tree(self, name):
        files = (path for path in (self.folder / name).rglob("*") if path.is_file())
        return {path.relative_to(self.folder / name): (hash(path.read_bytes()), path.stat().st_mtime_ns) for path in files}

    def rclone(self, source, destination):
        bucket, _ = self.ctl("files env shop")
        variables = {f"RCLONE_S3_{name}": bucket[f"AWS_{name}"] for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY")}
        variables |= {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}
        options = ["--config=/dev/null", "--s3-provider=Other", f"--s3-endpoint={bucket['AWS_ENDPOINT_URL']}"]
        subprocess.run(["rclone", "copy", *options, source, destination], cwd=self.folder, env=variables, check=True)

    def test_only_changes_are_copied_and_times_are_kept(self):
        time = 1_590_969_600_012_345_000
        for number in range(30):
            self.write(f"media/{number % 7}/é {number}", b"old", time + number)
        self.write("media/multipart", os.urandom(20 << 20), time)
        steps = ["-r media shop:media", "-r shop:media shop:second", "-r shop:second back"]
        self.assertEqual([self.sync(step) for step in steps], [(31, 0)] * 3)
        self.write("media/0/é 0", b"longer", time)
        self.write("media/1/é 1", b"new", time - 1000)
        self.write("media/added", b"", time)
        self.assertEqual(self.sync(f"{steps[0]} --dry-run", 3), (3, 29))
        self.assertEqual([self.sync(step) for step in steps], [(3, 29)] * 3)
        self.assertEqual(self.tree("back"), self.tree("media"))
        self.rclone(":s3:shop/media", "rclone")
        self.assertEqual(self.tree("rclone"), self.tree("media"))
        self.rclone("media/0", ":s3:shop/rclone")
        self.assertEqual(self.sync("-r media/0 shop:rclone"), (0, 5))

    def test_an_object_without_a_stored_time_has_that_of_its_upload(self):
        # Some of these uploads would share a second, which is the resolution of their times.
        for content in (b"one", b"two", b"six", b"ten"):
            self.write("note", content, 0)
            self.ctl("files cp note shop:plain/note")
            self.assertEqual(self.sync("shop:plain/note plain/"), (1, 0))
            self.assertEqual(self.sync("-r shop:plain plain"), (0, 1))
            self.assertEqual((self.folder / "plain/note").read_bytes(), content)

    def test_an_overwrite_is_copied_whatever_the_clock_of_the_source(self):
        (self.folder / "keys").write_text("AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test\n")
        server = self.enterContext(ThreadingHTTPServer((self.host, next(PORTS)), OneObject))
        Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        options = f"--credentials-file keys --endpoint http://{self.host}:{server.server_port}"
        for server.offset in (-60, 60):
            for server.content in (b"one", b"two", b"six"):
                server.uploaded = time.time() + server.offset
                self.sync(f"s3://old/note skewed {options}")
                self.assertEqual((self.folder / "skewed").read_bytes(), server.content)

    def test_files_may_be_deleted_during_the_copy(self):
        for number in range(300):
            self.write(f"busy/{number}", b"x", 0)
        with ThreadPoolExecutor() as threads:
            copy = threads.submit(self.sync, "-r busy shop:busy")
            wait_for("the first file", lambda: self.ctl("files ls shop:busy/")[0])
            for path in (self.folder / "busy").iterdir():
                path.unlink()
            self.assertEqual(copy.result()[0], len(self.ctl("files ls shop:busy/")[0]))
        self.ctl("files cp --sync -r missing shop:missing", 2)


if __name__ == "__main__":
    unittest.main()
