"""Celery. As a program, it enqueues: `DELAY NAME...`."""

import os
import subprocess
import sys

import celery

app = celery.Celery(broker=os.environ["REDIS_URL"])
# By default, a job that was prefetched during the failover is redelivered after an hour.
app.conf.broker_transport_options = {"visibility_timeout": 150, "global_keyprefix": "shop-"}


@app.task(name="job", autoretry_for=[subprocess.CalledProcessError], default_retry_delay=3)
def job(name):
    subprocess.check_call(["sh", "job.sh", "celery", name])


if __name__ == "__main__":
    for index, name in enumerate(sys.argv[2:]):
        job.apply_async([name], countdown=int(sys.argv[1]) or None, priority=index % 10)
