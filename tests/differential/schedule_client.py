"""Runs a schedule on one database, without waiting for the statements that block."""

import dataclasses
import itertools
import math
import re
import select
import time

from psycopg import pq
from schedule_generator import CONTENTS, MAX_TRANSACTIONS, RESET, SCHEMA

RETRYABLE = ("ERROR 40001", "ERROR 40P01")
CONSTANT = re.compile(r"\b(\d+)\b|'(\w+)'")
HANG_SECONDS = 60


class HangError(Exception):
    """No statement returned, although no client was idle in a transaction."""


class Failure(str):
    """Equals `ERROR SQLSTATE`. The message appears in reports, but is not compared."""

    message = ""


@dataclasses.dataclass
class Event:
    """A step's execution. The times are those of a logical clock."""

    sent: int
    returned: float = math.inf
    result: str | None = None


def connect(url):
    connection = pq.PGconn.connect(url.encode())
    assert connection.status == pq.ConnStatus.OK, connection.error_message
    return connection


def describe(result):
    if result.status == pq.ExecStatus.FATAL_ERROR:
        failure = Failure(f"ERROR {(result.error_field(pq.DiagnosticField.SQLSTATE) or b'').decode()}")
        failure.message = (result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or result.error_message).decode()
        return failure
    columns = range(result.nfields)
    rows = (b", ".join(result.get_value(row, it) or b"NULL" for it in columns) for row in range(result.ntuples))
    return b" ".join([result.command_status, *sorted(b"(%s)" % row for row in rows)]).decode()


def execute(connection, sql):
    result = connection.exec_(sql.encode())
    assert result.status != pq.ExecStatus.FATAL_ERROR, (sql, result.error_message)
    return describe(result)


def request(connection, sql, has_parameters=False):
    """A coroutine that yields until the connection has the result."""
    if has_parameters:
        values, numbers = [(a or b).encode() for a, b in CONSTANT.findall(sql)], itertools.count(1)
        connection.send_query_params(CONSTANT.sub(lambda _: f"${next(numbers)}", sql).encode(), values)
    else:
        connection.send_query(sql.encode())
    outcome = None
    while True:
        while connection.is_busy():
            yield
            connection.consume_input()
        if not (result := connection.get_result()):
            return outcome
        outcome = describe(result)


def perform(connection, step, has_parameters):
    """A coroutine for one step. After an error, it rolls back at once, as an application does."""
    if step.has_savepoint:
        result = yield from request(connection, "SAVEPOINT s")
        if result != "SAVEPOINT":
            yield from request(connection, "ROLLBACK")
            return result
    result = yield from request(connection, step.sql, has_parameters)
    if connection.transaction_status == pq.TransactionStatus.INERROR:
        is_caught = step.has_savepoint and result not in RETRYABLE
        recovery = yield from request(connection, "ROLLBACK TO s" if is_caught else "ROLLBACK")
        if recovery != "ROLLBACK":
            yield from request(connection, "ROLLBACK")
            return recovery
    return result


class Database:
    """Runs one schedule at a time. `urls` has the database's URL on each node."""

    def __init__(self, urls):
        self.control = connect(urls[0])
        self.pools = [[connect(url) for url in urls] for _ in range(MAX_TRANSACTIONS)]
        execute(self.control, SCHEMA)

    def begin(self, schedule):
        execute(self.control, RESET)
        self.schedule, self.clock = schedule, itertools.count()
        # By the index of the step, in the order of sending.
        self.history = {}
        # By transaction.
        self.connections, self.running, self.ended = {}, {}, set()
        for number in {step.transaction for step in schedule.steps}:
            level, node, _ = schedule.transactions[number]
            self.connections[number] = self.pools[number][node % len(self.pools[number])]
            if level:
                execute(self.connections[number], f"BEGIN ISOLATION LEVEL {level}")

    def send(self, index):
        step = self.schedule.steps[index]
        number = step.transaction
        self.history[index] = Event(next(self.clock))
        coroutine = perform(self.connections[number], step, self.schedule.transactions[number].has_parameters)
        self.running[number] = (self.history[index], coroutine)
        self.resume(number)

    def resume(self, number):
        event, coroutine = self.running[number]
        try:
            next(coroutine)
        except StopIteration as stop:
            event.returned, event.result = next(self.clock), stop.value
            del self.running[number]
            if self.connections[number].transaction_status == pq.TransactionStatus.IDLE:
                self.ended.add(number)

    def receive(self, seconds):
        """Waits for a message from the server, and returns whether one arrived."""
        sockets = {self.connections[number].socket: number for number in self.running}
        poll = select.poll()
        for socket in sockets:
            poll.register(socket, select.POLLIN)
        ready = poll.poll(max(seconds, 0) * 1000)
        for socket, _ in ready:
            self.resume(sockets[socket])
        return bool(ready)

    def receive_or_fail(self):
        if not self.receive(HANG_SECONDS):
            raise HangError(f"no statement returned for {HANG_SECONDS} s")

    def settle(self, number, seconds):
        """Waits for a transaction's statement, and for those that it may have unblocked.

        The engine does not report who waits, so a statement counts as blocked after `seconds`. If it
        is merely slow, it overlaps the next one, which the history records.
        """
        deadline = time.monotonic() + seconds
        while self.running and (number in self.running or number in self.ended):
            if not self.receive(deadline - time.monotonic()):
                return

    def run(self, schedule, seconds):
        """Sends the steps in order, but postpones those of a blocked transaction. Returns the final rows."""
        self.begin(schedule)
        while True:
            self.receive(0)
            unavailable = self.ended | self.running.keys()
            steps = enumerate(schedule.steps)
            ready = [i for i, step in steps if i not in self.history and step.transaction not in unavailable]
            if ready:
                self.send(ready[0])
                self.settle(schedule.steps[ready[0]].transaction, seconds)
            elif self.running:
                self.receive_or_fail()
            else:
                return self.finish()

    def finish(self):
        """Rolls back the open transactions, and returns the final rows."""
        while True:
            for number in self.connections.keys() - self.ended - self.running.keys():
                execute(self.connections[number], "ROLLBACK")
                self.ended.add(number)
            if not self.running:
                return execute(self.control, CONTENTS).split(" ", 2)[-1]
            self.receive_or_fail()


class Oracle(Database):
    """PostgreSQL reports which sessions are blocked, so it needs no timeout."""

    def settle(self, *_):
        while self.running:
            if not self.receive(0.002):
                pids = (self.connections[number].backend_pid for number in self.running)
                is_blocked = " AND ".join(f"pg_blocking_pids({pid}) <> '{{}}'" for pid in pids)
                if execute(self.control, f"SELECT WHERE {is_blocked}").startswith("SELECT 1"):
                    return
