"""Enqueues RQ jobs: `DELAY NAME...`."""

import os
import sys
from datetime import timedelta
from functools import partial

import redis
import rq

queue = rq.Queue("mail", connection=redis.Redis.from_url(os.environ["REDIS_URL"]))
delay = timedelta(seconds=int(sys.argv[1]))
enqueue = partial(queue.enqueue_in, delay) if delay else queue.enqueue
for name in sys.argv[2:]:
    enqueue("subprocess.check_call", ["sh", "job.sh", "rq", name], retry=rq.Retry(max=3, interval=3))
