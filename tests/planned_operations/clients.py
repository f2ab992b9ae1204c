"""A client for each place where the site stores data. Each writes numbers and reads them back."""

import contextlib
import itertools
import json
import threading
import urllib.request

import boto3
import botocore.config
import botocore.exceptions
import pika
import psycopg
import redis

TIMEOUT = 30
ERRORS = (
    OSError,
    psycopg.Error,
    pika.exceptions.AMQPError,
    redis.RedisError,
    botocore.exceptions.BotoCoreError,
    botocore.exceptions.ClientError,
)


class Table:
    def __init__(self, node, database, kind=""):
        self.url, self.kind = node.ctl("db", "url", database).strip(), kind
        self.table = f"{kind}_numbers"

    def execute(self, statement):
        with psycopg.connect(self.url, autocommit=True, connect_timeout=TIMEOUT) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def create(self):
        self.execute(f"CREATE {self.kind} TABLE IF NOT EXISTS {self.table} (n int)")
        return self

    def write(self, number):
        self.execute(f"INSERT INTO {self.table} VALUES ({number})")

    def read(self):
        return [row[0] for row in self.execute(f"SELECT n FROM {self.table}")]


class Queue:
    def __init__(self, node, durable):
        self.url, self.durable = node.ctl("queue", "url", "shop").strip(), durable
        self.name = "durable" if durable else "transient"

    @contextlib.contextmanager
    def channel(self):
        with pika.BlockingConnection(pika.URLParameters(self.url)) as connection:
            channel = connection.channel()
            channel.queue_declare(self.name, durable=self.durable)
            yield channel

    def write(self, number):
        with self.channel() as channel:
            channel.confirm_delivery()
            channel.basic_publish("", self.name, b"%d" % number, pika.BasicProperties(delivery_mode=2), mandatory=True)

    def read(self):
        """Acknowledges nothing, so all messages return to the queue."""
        with self.channel() as channel:
            return list(iter(lambda: channel.basic_get(self.name)[2], None))


class Keys:
    def __init__(self, node, role):
        self.client = redis.Redis.from_url(node.ctl(role, "url", "shop").strip(), socket_timeout=TIMEOUT)

    def write(self, number):
        self.client.sadd(f"numbers:{number % 8}", number)

    def read(self):
        return [it for key in range(8) for it in self.client.smembers(f"numbers:{key}")]


class Bucket:
    def __init__(self, node):
        env = dict(line.split("=", 1) for line in node.ctl("files", "env", "shop").splitlines())
        self.client = boto3.client(
            "s3",
            endpoint_url=env["AWS_ENDPOINT_URL"],
            region_name=env["AWS_REGION"],
            aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
            config=botocore.config.Config(retries={"total_max_attempts": 1}),
        )

    def write(self, number):
        self.client.put_object(Bucket="shop", Key=str(number), Body=b"x")

    def read(self):
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket="shop")
        return [it["Key"] for page in pages for it in page.get("Contents", [])]


class Diary:
    def __init__(self, node, kind):
        self.url = f"http://{node.address}:8080/{kind}"

    def request(self, method, url):
        request = urllib.request.Request(url, method=method, headers={"Host": "diary.test"})
        with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
            return json.load(response)

    def write(self, number):
        self.request("POST", f"{self.url}/{number}")

    def read(self):
        return self.request("GET", self.url)


class Writer(threading.Thread):
    """Writes through each node's client in turn, and records the acknowledged numbers."""

    def __init__(self, clients):
        super().__init__(daemon=True)
        self.clients, self.acknowledged, self.finished = clients, set(), threading.Event()

    def run(self):
        for number, client in enumerate(itertools.cycle(self.clients)):
            if self.finished.wait(0.5):
                return
            with contextlib.suppress(*ERRORS):
                client.write(number)
                self.acknowledged.add(number)

    def lost(self):
        """The acknowledged numbers that are missing, or None if no node responds."""
        expected = self.acknowledged.copy()
        for client in self.clients:
            with contextlib.suppress(*ERRORS):
                return sorted(expected - set(map(int, client.read())))
        return None
