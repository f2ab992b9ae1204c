"""Runs a step on each driver, with the driver's defaults, and returns a comparable result."""

import asyncio
import functools
import json
import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

import asyncpg
import psycopg

LOOP = asyncio.new_event_loop()


class Step(NamedTuple):
    text: str
    values: tuple | list = ()
    # Also "prepared", "script", "portal", "many" (a list of rows) and "pipeline" (of steps).
    kind: str = "query"


class Failure(NamedTuple):
    code: str | None
    message: str
    constraint: str | None = None
    table: str | None = None


class Psycopg:
    autocommit = False

    def __init__(self, url):
        self.connection = psycopg.connect(
            url, autocommit=self.autocommit, cursor_factory=psycopg.RawCursor
        )
        self.close = self.connection.close

    def run(self, step):
        connection = self.connection
        try:
            cursors = [connection.cursor()]
            if step.kind == "many":
                cursors[0].executemany(step.text, step.values)
            elif step.kind == "pipeline":
                with connection.pipeline():
                    cursors = [connection.execute(it.text, it.values) for it in step.values]
            else:
                cursors[0].execute(step.text, step.values, prepare=step.kind == "prepared" or None)
            results = [
                (it.statusmessage, it.rowcount, it.description, it.description and it.fetchall())
                for cursor in cursors
                for it in cursor.results()
            ]
            return repr((results, connection.info.transaction_status.name))
        except psycopg.Error as error:
            # If a pipeline's responses arrive in parts, a later statement's error hides the first.
            is_hidden = isinstance(error, psycopg.errors.PipelineAborted) and error.__context__
            it = (error.__context__ if is_hidden else error).diag
            message = it.message_primary or str(error)
            return Failure(it.sqlstate, message, it.constraint_name, it.table_name)


class PsycopgAutocommit(Psycopg):
    autocommit = True


class Asyncpg:
    autocommit = True

    def __init__(self, url):
        self.connection = LOOP.run_until_complete(asyncpg.connect(url))

    def close(self):
        LOOP.run_until_complete(self.connection.close())

    async def send(self, step):
        connection = self.connection
        if step.kind == "many":
            return await connection.executemany(step.text, step.values)
        if step.kind == "pipeline":
            return [await self.send(it) for it in step.values]
        if step.kind == "script":
            return await connection.execute(step.text)
        if step.kind == "portal":
            async with connection.transaction(readonly=True):
                return [row async for row in connection.cursor(step.text, *step.values, prefetch=3)]
        return await connection.fetch(step.text, *step.values)

    def run(self, step):
        try:
            result = LOOP.run_until_complete(self.send(step))
            zone = self.connection.get_settings().TimeZone
            return repr((result, zone, self.connection.is_in_transaction()))
        except asyncpg.PostgresError as it:
            # The driver numbers its statements across all connections.
            message = re.sub(r"__asyncpg_\w+", "", it.args[0])
            return Failure(it.sqlstate, message, it.constraint_name, it.table_name)


@functools.cache
def node_process():
    here = Path(__file__).resolve()
    variables = os.environ | {"NODE_CLIENTS": str(here.parents[2] / "target/test-clients/node")}
    command, pipe = ["node", here.with_name("node_postgres.js")], subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=variables)


class NodePostgres:
    autocommit = True

    def __init__(self, url):
        if failure := self.run(Step(url, kind="connect")):
            raise ConnectionError(failure)

    def close(self):
        self.run(Step("", kind="close"))

    def run(self, step):
        node = node_process()
        print(json.dumps({"id": id(self)} | step._asdict()), file=node.stdin, flush=True)
        response = json.loads(node.stdout.readline())
        return Failure(*response["error"]) if "error" in response else response.get("result")


DRIVERS = [Psycopg, PsycopgAutocommit, Asyncpg, NodePostgres]
