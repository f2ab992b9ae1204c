"""Writes numbered rows, files and jobs, and reads which of them a restored cluster has.

Usage: disaster_client.py bucket|write|read

`bucket` creates the bucket FILES_BUCKET. `write` prints `NUMBER MILLISECONDS` once a number is
acknowledged by every store, until it is killed. `read` prints the numbers of each store as JSON.
"""

import itertools
import json
import os
import sys
import time

import boto3
import pika
import psycopg
from botocore.config import Config

BUCKET = os.environ["FILES_BUCKET"]
DATABASES = ["EMBEDDED_URL", "POSTGRES_URL"]
QUEUE = "numbers"

s3 = boto3.client(
    "s3",
    endpoint_url=os.environ["AWS_ENDPOINT_URL"],
    region_name=os.environ["AWS_REGION"],
    aws_access_key_id=os.environ["AWS_ACCESS_KEY_ID"],
    aws_secret_access_key=os.environ["AWS_SECRET_ACCESS_KEY"],
    config=Config(s3={"addressing_style": "path"}),
)


def content(number: int) -> bytes:
    """Every tenth file is too large to be stored with its metadata."""
    return f"{number}\n".encode() * (100_000 if number % 10 == 0 else 1)


def open_channel():
    return pika.BlockingConnection(
        pika.URLParameters(os.environ["QUEUE_URL"])
    ).channel()


def write() -> None:
    databases = [
        psycopg.connect(os.environ[name], autocommit=True) for name in DATABASES
    ]
    for database in databases:
        database.execute("CREATE TABLE numbers (n integer PRIMARY KEY)")
    channel = open_channel()
    channel.queue_declare(QUEUE, durable=True)
    channel.confirm_delivery()
    for number in itertools.count(1):
        for database in databases:
            database.execute("INSERT INTO numbers VALUES (%s)", [number])
        s3.put_object(Bucket=BUCKET, Key=str(number), Body=content(number))
        channel.basic_publish(
            "", QUEUE, str(number), pika.BasicProperties(delivery_mode=2)
        )
        print(number, time.time_ns() // 1_000_000, flush=True)
        time.sleep(0.1)


def read() -> None:
    found = {"files": [], "jobs": []}
    for name in DATABASES:
        with psycopg.connect(os.environ[name]) as database:
            found[name] = [
                number for (number,) in database.execute("SELECT n FROM numbers")
            ]
    for page in s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET):
        for key in (entry["Key"] for entry in page.get("Contents", [])):
            assert s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == content(
                int(key)
            ), key
            found["files"].append(int(key))
    channel = open_channel()
    while (body := channel.basic_get(QUEUE, auto_ack=True)[2]) is not None:
        found["jobs"].append(int(body))
    print(json.dumps({name: sorted(numbers) for name, numbers in found.items()}))


if __name__ == "__main__":
    {"bucket": lambda: s3.create_bucket(Bucket=BUCKET), "write": write, "read": read}[
        sys.argv[1]
    ]()
