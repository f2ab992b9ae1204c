"""Rejects jobs with pika, and replays them with ctl before the queue's statistics are updated."""

import json
import os
import subprocess
import time

import pika


def ctl(command):
    arguments = [os.environ["CTL"], "queue", command, "failed", "-o", "json"]
    done = subprocess.run(arguments, capture_output=True, check=False)
    return json.loads(done.stdout) if done.returncode == 0 else None


def reject():
    channel.basic_reject(channel.basic_get("work")[0].delivery_tag, requeue=False)
    assert channel.queue_declare("failed", passive=True).method.message_count == 1


channel = pika.BlockingConnection(pika.URLParameters(os.environ["QUEUE_URL"])).channel()
channel.confirm_delivery()
channel.queue_declare("failed", durable=True)
dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
channel.queue_declare("work", durable=True, arguments=dead_letters)
while ctl("dlq") is None:
    time.sleep(0.1)

channel.basic_publish("", "work", b"job")
for _ in range(5):
    reject()
    assert len(ctl("dlq")["jobs"]) == 1
    assert ctl("replay") == {"replayed": 1, "kept": 0}

reject()
channel.queue_delete("work")
assert ctl("replay") is None
assert len(ctl("dlq")["jobs"]) == 1, "a failed replay hides the job"
