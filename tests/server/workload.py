"""Deploys `app.py`, writes to its stores, and verifies that acknowledged writes survive."""

import contextlib
import itertools
import json
import threading
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from machines import Failure, check, log, wait_for

ALL_STORES = '[db]\n[queue]\n[redis]\n[cache]\n[files]\ndirs = ["media"]\n'
POSTGRES = '[db]\nengine = "postgres"\n'


class App:
    def __init__(self, server, name):
        self.server, self.name = server, name

    def deploy(self, sections, sandbox=False, succeeds=True):
        """`sections` continues the manifest's `[web]` section."""
        manifest = "sandbox = true\n" if sandbox else ""
        manifest += f'name = "{self.name}"\ndomain = "{self.name}.test"\n'
        manifest += f'[web]\ncommand = "exec python3 app.py {self.name}-process"\n{sections}'
        self.server.write(f"{self.name}/rung.toml", manifest.encode())
        self.server.write(f"{self.name}/app.py", Path(__file__).with_name("app.py").read_bytes())
        return self.server.run(f"ctl deploy ./{self.name}", succeeds=succeeds)

    def call(self, *words, **options):
        path = "/".join(urllib.parse.quote(str(word), safe="") for word in words)
        body = self.server.get(self.name, path, **options)
        try:
            return json.loads(body)
        except ValueError:
            raise Failure(f"another program responded for {self.name}: {body[:200]}") from None

    def stores(self, *kinds):
        """Returns the app's stores, each with a first write."""
        table = "CREATE TABLE IF NOT EXISTS writes (number int)"
        wait_for(f"{self.name} reaches its database", lambda: self.call("sql", table))
        stores = [Store(self, kind) for kind in kinds]
        for store in stores:
            wait_for(f"{store.name} accepts writes", store.write)
        return stores


class Store:
    def __init__(self, app, kind):
        self.app, self.kind = app, kind
        self.name = f"{app.name}/{kind}"
        self.numbers = itertools.count()
        self.acknowledged = set()
        self.failures = []

    def write(self):
        number = next(self.numbers)
        self.app.call(f"put_{self.kind}", number)
        self.acknowledged.add(number)

    def verify(self):
        wait_for(f"{self.name} accepts writes", self.write)
        lost = self.acknowledged - set(self.app.call(f"list_{self.kind}", timeout=300))
        claim = f"{self.name} has all {len(self.acknowledged)} acknowledged writes"
        check(claim, not lost, f"lost: {sorted(lost)}")


def verify(stores):
    for store in stores:
        store.verify()


def wait_for_writes(stores, count):
    goals = [(store, len(store.acknowledged) + count) for store in stores]

    def reached():
        for store, goal in goals:
            if len(store.acknowledged) < goal:
                raise Failure(f"{store.name}: {store.failures[-1:]}")

    wait_for(f"each store acknowledges {count} more writes", reached, timeout=600)


@contextlib.contextmanager
def load(stores, interval):
    """Runs one client for each store, and records its errors in the store's `failures`."""
    done = threading.Event()

    def client(store):
        store.failures, before = [], len(store.acknowledged)
        while not done.wait(interval):
            try:
                store.write()
            except Failure as failure:
                store.failures.append(str(failure))
                done.wait(2)
        counts = f"{len(store.acknowledged) - before} writes, {len(store.failures)} failures"
        log(f"{store.name}: {counts} {store.failures[:1] or ''}")

    with ThreadPoolExecutor(len(stores)) as pool:
        clients = [pool.submit(client, store) for store in stores]
        try:
            yield
        finally:
            done.set()
        for finished in clients:
            finished.result()
