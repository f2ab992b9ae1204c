"""Random planned operations on a site that uses every store, while clients write.

Each operation must preserve every acknowledged write and run no scheduled step twice, or be
refused before it starts. `RUNG_TEST_SEED` chooses the order and the nodes.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/planned_operations/main.py
"""

# test: slice, slow; control::planned_operations

import collections
import contextlib
import hashlib
import json
import os
import random
import shutil
import socket
import subprocess
import threading
import unittest
from pathlib import Path

from clients import Bucket, Diary, Keys, Queue, Table, Writer
from harness import BIN, CtlError, cluster, wait_for

ROUNDS = int(os.environ.get("RUNG_ROUNDS", "1"))
PROGRAM = "exec /usr/bin/python3 programs.py"
MANIFESTS = {
    "shop": f"[worker.clock]\ncommand = '{PROGRAM} clock'\n[db]\nengine = 'postgres'\n[queue]\n[redis]\n[cache]\n[files]",
    "diary": f"domain = 'diary.test'\n[web]\ncommand = '{PROGRAM} diary'\n[db]\nengine = 'embedded'",
}
STORES = ["shop", "diary", "queue/shop", "redis/shop", "files/shop"]
CLIENTS = {
    "PostgreSQL": lambda node: Table(node, "shop").create(),
    "an unlogged table": lambda node: Table(node, "shop", "unlogged").create(),
    "the embedded database": lambda node: Table(node, "diary").create(),
    "a durable queue": lambda node: Queue(node, durable=True),
    "a transient queue": lambda node: Queue(node, durable=False),
    "Redis": lambda node: Keys(node, "redis"),
    "the cache": lambda node: Keys(node, "cache"),
    "the bucket": Bucket,
    "a SQLite file": lambda node: Diary(node, "entries"),
    "uploads": lambda node: Diary(node, "uploads"),
}


class PlannedOperations(unittest.TestCase):
    def setUp(self):
        self.random = random.Random(int(os.environ.get("RUNG_TEST_SEED", "0")))
        self.rung = self.enterContext(cluster(BIN, nodes=3))
        self.reports = self.enterContext(socket.socket(type=socket.SOCK_DGRAM))
        self.reports.bind(("127.0.0.1", 0))
        self.steps = []
        threading.Thread(target=self.record_steps, daemon=True).start()
        for app in MANIFESTS:
            self.rung.ctl("deploy", self.new_release(app))
        self.wait_until_redundant()
        self.writers = {name: Writer([client(it) for it in self.rung.nodes]) for name, client in CLIENTS.items()}
        for writer in self.writers.values():
            writer.start()
            self.addCleanup(writer.finished.set)
        doctor = [self.rung.folder / "ctl", "--data", self.rung.nodes[0].data, "doctor"]
        wait_for("the first scan", lambda: b"diary.db" in subprocess.run(doctor, check=False, capture_output=True).stdout)
        self.wait_for_progress()

    def record_steps(self):
        with contextlib.suppress(OSError):  # The test has closed the socket.
            while True:
                self.steps.append(int(self.reports.recv(32)))

    def new_release(self, app):
        folder = self.rung.folder / app
        folder.mkdir(exist_ok=True)
        shutil.copy(Path(__file__).with_name("programs.py"), folder)
        env = f"STEPS_PORT = '{self.reports.getsockname()[1]}'\nVERSION = '{self.random.random()}'"
        (folder / "rung.toml").write_text(f"name = '{app}'\n{MANIFESTS[app]}\n[env]\n{env}\n")
        return str(folder)

    def new_binary(self):
        binary = self.rung.folder / "newer"
        subprocess.run(["strip", "-o", binary, self.rung.folder / "rungd"], check=True)
        with binary.open("ab") as file:
            file.write(self.random.randbytes(8))
        return "--to", str(binary), "--sha256", hashlib.sha256(binary.read_bytes()).hexdigest()

    def wait_until_redundant(self):
        def is_redundant():
            stores = self.rung.status()["db"]
            serving = [sum(it["state"] == "serving" and it["votes"] for it in store["replicas"]) for store in stores]
            return serving and set(serving) == {2} and all(store["primary"] for store in stores)

        wait_for("two replicas of each store", is_redundant)

    def wait_for_progress(self):
        records = {name: writer.acknowledged for name, writer in self.writers.items()} | {"the scheduler": self.steps}
        for name, record, before in [(name, it, len(it)) for name, it in records.items()]:
            wait_for(name, lambda record=record, before=before: len(record) >= before + 3)

    def operations(self):
        return json.loads(self.rung.ctl("op", "ls", "-o", "json"))

    def perform(self, *command):
        """Returns whether the operation was accepted."""
        before, refusal = {it["id"] for it in self.operations()}, None
        try:
            self.rung.ctl(*command)
        except CtlError as error:
            refusal = error
        print(refusal or " ".join(["ctl", *command]), flush=True)
        if refusal:
            self.assertEqual([it for it in self.operations() if it["id"] not in before], [], refusal)
        self.wait_for_progress()
        lost = {name: missing for name, writer in self.writers.items() if (missing := writer.lost()) != []}
        repeated = [step for step, count in collections.Counter(self.steps.copy()).items() if count > 1]
        self.assertEqual({"lost": lost, "repeated": repeated}, {"lost": {}, "repeated": []}, command)
        return refusal is None

    def drain(self, node):
        is_accepted = self.perform("node", "drain", node)
        if is_accepted:
            self.rung.ctl("node", "uncordon", node)
            self.wait_until_redundant()
        return is_accepted

    def test_nothing_is_lost_or_repeated(self):
        nodes = [node.name for node in self.rung.nodes]
        actions = {
            "deploy": (MANIFESTS, lambda app: self.perform("deploy", self.new_release(app))),
            "variables": (MANIFESTS, lambda app: self.perform("env", "set", app, f"N={self.random.random()}")),
            "restart": (MANIFESTS, lambda app: self.perform("restart", app)),
            "promote": (STORES, lambda store: self.perform("promote", self.random.choice(nodes), "-a", store)),
            "drain": (nodes, self.drain),
            "rebalance": ([[], ["unpin"]], lambda setting: self.perform("rebalance", *setting)),
            "upgrade": ([None], lambda _: self.perform("upgrade", *self.new_binary())),
        }
        deck = [(kind, target) for kind, (targets, _) in actions.items() for target in targets] * ROUNDS
        self.random.shuffle(deck)
        accepted = {kind for kind, target in deck if actions[kind][1](target)}
        self.assertEqual(accepted, set(actions), "every operation of a kind was refused")


if __name__ == "__main__":
    unittest.main()
