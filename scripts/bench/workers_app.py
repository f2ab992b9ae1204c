"""The worker of bench-workers.py: workers_app.py QUEUE LOAD_SECONDS LOG. A job is its arrival and duration."""

import importlib
import os
import signal
import sys
import time

QUEUE, LOAD_SECONDS, LOG = sys.argv[1:]
signals: list[int] = []


def log(event: str, value: float) -> None:
    with open(LOG, "a") as file:
        file.write(f"{QUEUE} {event} {value}\n")


def run(job: bytes) -> None:
    arrival, duration = map(float, job.split())
    log("wait", time.time() - arrival)
    time.sleep(duration)


started = time.time()
log("start", started)
signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
# The import is part of the load time.
library = importlib.import_module("pika" if QUEUE == "amqp" else "redis")
time.sleep(max(0, started + float(LOAD_SECONDS) - time.time()))
log("load", time.time() - started)
if QUEUE == "amqp":
    channel = library.BlockingConnection(library.URLParameters(os.environ["QUEUE_URL"])).channel()
    channel.queue_declare(QUEUE, durable=True)
    channel.basic_qos(prefetch_count=1)
    for delivery, _, body in channel.consume(QUEUE, inactivity_timeout=1):
        if delivery:
            run(body)
            channel.basic_ack(delivery.delivery_tag)
        if signals:
            break
else:
    client = library.from_url(os.environ["REDIS_URL"])
    while not signals:
        if body := client.blmove(QUEUE, f"{QUEUE}:running", 1):
            run(body)
            client.lrem(f"{QUEUE}:running", 1, body)
log("exit", time.time())
