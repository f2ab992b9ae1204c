"""Logs in to every store of an app, and prints how many accept the password."""

import os

import boto3
import pika
import psycopg
import redis

env = os.environ
s3 = boto3.client("s3", endpoint_url=env["FILES_LOCAL_ENDPOINT"])
logins = [
    (lambda: psycopg.connect(env["DATABASE_URL"]).close(), "password authentication failed"),
    (lambda: redis.from_url(env["CACHE_URL"]).ping(), "invalid username-password"),
    (lambda: redis.from_url(env["REDIS_URL"]).ping(), "invalid username-password"),
    (lambda: pika.BlockingConnection(pika.URLParameters(env["QUEUE_URL"])).close(), "403"),
    (lambda: s3.list_objects_v2(Bucket=env["FILES_BUCKET"]), "SignatureDoesNotMatch"),
]
accepted = 0
for login, refusal in logins:
    try:
        login()
        accepted += 1
    except Exception as error:
        if refusal not in f"{error} {error!r}":
            raise
print(accepted)
