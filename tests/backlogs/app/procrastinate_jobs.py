"""Procrastinate. Arguments: `work`, or `DELAY NAME...` to enqueue."""

import asyncio
import os
import subprocess
import sys

import procrastinate

app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=os.environ["DATABASE_URL"], min_size=1))


@app.task(name="job", retry=procrastinate.RetryStrategy(max_attempts=3, wait=3))
def job(name):
    subprocess.check_call(["sh", "job.sh", "procrastinate", name])


async def retry_stalled_jobs():
    """The library leaves the jobs of a worker that exits in a failover to the app."""
    while True:
        await asyncio.sleep(5)
        for stalled in await app.job_manager.get_stalled_jobs():
            await app.job_manager.retry_job(stalled)


async def main(mode, *names):
    async with app.open_async():
        if mode == "work":
            if not await app.check_connection_async():
                await app.schema_manager.apply_schema_async()
            retrying = asyncio.create_task(retry_stalled_jobs())
            await app.run_worker_async()
            retrying.cancel()
        else:
            options = {"schedule_in": {"seconds": int(mode)}} if int(mode) else {}
            await job.configure(**options).batch_defer_async(*({"name": name} for name in names))


asyncio.run(main(*sys.argv[1:]))
