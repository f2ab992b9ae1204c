"""RQ and Celery for tests/tests/cluster/redis/redis_jobs.rs. Arguments: `rq|celery FIRST LAST`."""

import os
import sys
import time

import celery
import redis
import rq

URL = os.environ["REDIS_URL"]
app = celery.Celery(broker=URL)
app.conf.task_acks_late = True
# The default for redelivering the job of a lost connection is an hour.
app.conf.broker_transport_options = {"visibility_timeout": 10}


def note(path, number):
    with open(path, "a") as file:
        file.write(f"{number}\n")


@app.task(name="job")
def celery_job(number):
    note("celery.done", number)


def enqueue(library, first, last):
    queue = rq.Queue(connection=redis.Redis.from_url(URL))
    for number in range(first, last + 1):
        if os.path.exists("stop"):
            return
        try:
            if library == "rq":
                queue.enqueue("os.system", f"echo {number} >>rq.done", retry=rq.Retry(max=5))
            else:
                celery_job.delay(number)
            note(f"{library}.enqueued", number)
        except Exception as error:  # noqa: BLE001
            # Kombu can raise an AttributeError while it reconnects.
            print(error, file=sys.stderr)
        time.sleep(0.2)


if __name__ == "__main__":
    enqueue(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
