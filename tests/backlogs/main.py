"""Workers follow backlogs in Redis and SQL, with unmodified job libraries.

BullMQ and pg-boss run by default. RUNG_TEST_LONG=1 runs all six libraries, with jobs of two minutes.
The SQL queries are taken from the manual.
"""

# test: ci; workers::backlog_libraries Libraries
# test: slice; workers::backlog_sources Sources
# test: long; workers::backlog_scaling Scaling

import json
import os
import re
import shutil
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "scripts/bench"))

from harness import BIN, CtlError, cluster, wait_for

IS_LONG = os.environ.get("RUNG_TEST_LONG") == "1"
# In the long run, the delayed job is due after its workers have stopped.
LONG_SECONDS, DELAY_SECONDS = (120, 75) if IS_LONG else (5, 5)
TIMEOUT_SECONDS = 480
MAX_WORKERS = 3
PAGE = (ROOT / "docs/how-to/scale-workers-from-redis-or-sql.md").read_text()
PG_BOSS, PROCRASTINATE = re.findall(r'backlog\.sql = """.*?"""', PAGE, re.DOTALL)
PYTHON = "/usr/bin/python3"


class Library(NamedTuple):
    name: str
    setting: str
    queue: str
    minimum: int
    work: str
    enqueue: str


LIBRARIES = [
    Library(
        "bullmq", "backlog = { library = 'bullmq', prefix = 'shop', database = 1 }\nqueue = 'mail'", "bullmq:mail", 0,
        "node jobs.js bullmq work", "node jobs.js bullmq enqueue",
    ),
    Library("pg-boss", PG_BOSS, "sql:pg-boss", 0, "node jobs.js pg-boss work", "node jobs.js pg-boss enqueue"),
    Library("sidekiq", "backlog = 'sidekiq'", "sidekiq:default", 1, "sidekiq -c 1 -r ./jobs.rb", "ruby jobs.rb"),
    Library(
        "rq", "backlog = 'rq'", "rq:mail", 0,
        f"{PYTHON} -m rq.cli worker -u $REDIS_URL --with-scheduler --maintenance-interval 30 --worker-ttl 45 mail",
        f"{PYTHON} rq_jobs.py",
    ),
    Library(
        "celery", "backlog = { library = 'celery', prefix = 'shop-' }", "celery:celery", 1,
        f"{PYTHON} -m celery -A celery_jobs worker -c 1 --disable-prefetch -n w$RUNG_INSTANCE",
        f"{PYTHON} celery_jobs.py",
    ),
    Library(
        "procrastinate", PROCRASTINATE, "sql:procrastinate", 0,
        f"{PYTHON} procrastinate_jobs.py work", f"{PYTHON} procrastinate_jobs.py",
    ),
][: None if IS_LONG else 2]


def until(what, condition):
    """Polls slowly, because several threads run `ctl`."""
    wait_for(what, lambda: condition() or time.sleep(0.9), TIMEOUT_SECONDS)
    print(time.strftime("%T"), what, flush=True)


def worker(name, setting, command="sleep 3600"):
    return f"[worker.{name}]\ncommand = '{command}'\ninstances = '0..{MAX_WORKERS}'\n{setting}\n"


class Shop(unittest.TestCase):
    def start(self, nodes):
        self.rung = self.enterContext(cluster(BIN, nodes, ["--scale-down-after=5"]))
        self.app = shutil.copytree(Path(__file__).with_name("app"), self.rung.folder / "app")
        self.addCleanup(lambda: print(self.rung.ctl("events", "-o", "wide"), self.rung.ctl("logs", "shop")))

    def deploy(self, sections):
        """Returns the progress and the warnings."""
        (self.app / "rung.toml").write_text(f"name = 'shop'\n[redis]\n{sections}")
        command = [self.rung.folder / "ctl", "--data", self.rung.nodes[0].data, "deploy", self.app]
        result = subprocess.run(command, check=False, capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stderr

    def url(self, store):
        return self.rung.ctl(store, "url", "shop").strip()

    def redis(self, *commands):
        client = ["redis-cli", "--no-auth-warning", "-u", self.url("redis")]
        subprocess.run(client, input="\n".join(commands), text=True, check=True)

    def workers(self, name):
        return next(it for it in self.rung.status()["apps"][0]["workers"] if it["name"] == name)

    def queues(self):
        return json.loads(self.rung.ctl("queue", "ls", "-o", "json"))["queues"]

    def jobs(self, queue):
        """The waiting and the running jobs, or None if the queue is not measured."""
        measured = (it for it in self.queues() if it["name"] == queue and "error" not in it)
        return next(((it["ready"], it["unacked"]) for it in measured), None)


class Libraries(Shop):
    def test_workers_follow_the_backlog_across_a_failover_and_strand_no_job(self):
        self.start(nodes=3)
        # Apps run as other users, who may not be able to read the original.
        installed = shutil.copytree(ROOT / "target/test-clients/jobs", self.rung.folder / "libraries")
        self.results = self.rung.folder / "results"
        self.results.mkdir()
        self.results.chmod(0o777)
        self.variables = {
            "PATH": "/usr/local/bin:/usr/bin:/bin",
            "PYTHONPATH": f"{installed}/python",
            "NODE_PATH": f"{installed}/node_modules",
            "RESULTS": str(self.results),
            "LONG_SECONDS": str(LONG_SECONDS),
        }
        variables = "".join(f"{name} = '{value}'\n" for name, value in self.variables.items())
        workers = "".join(worker(it.name, it.setting, it.work) for it in LIBRARIES)
        self.deploy(f"[db]\nengine = 'postgres'\n[env]\n{variables}{workers}")
        self.variables |= {"REDIS_URL": self.url("redis"), "DATABASE_URL": self.url("db")}
        # Some libraries lose the job of a worker that is killed, so the victim runs none.
        hosts = [node["name"] for node in self.rung.status()["nodes"] if "worker" in node["roles"]]
        victim = next(node for node in self.rung.nodes[1:] if node.name not in hosts)
        for store in ("shop", "redis/shop"):
            until(f"{store} to move", lambda it=store: self.rung.ctl("promote", victim.name, "--database", it))
        self.rung.ctl("node", "cordon", victim.name)

        self.for_each_library(self.scale_out)
        self.assertEqual({queue["leader"] for queue in self.queues()}, {victim.name})
        victim.kill()
        (self.results / "hurry").touch()
        self.for_each_library(self.finish)

    def for_each_library(self, scenario):
        with ThreadPoolExecutor(len(LIBRARIES)) as threads:
            list(threads.map(scenario, LIBRARIES))

    def enqueue(self, library, *names, delay=0):
        command = [*library.enqueue.split(), str(delay), *names]
        subprocess.run(command, cwd=self.app, env=os.environ | self.variables, check=True, timeout=TIMEOUT_SECONDS)

    def recorded(self, library, state):
        path = self.results / f"{library.name}.{state}"
        return path.read_text().split() if path.exists() else []

    def expect_done(self, library, *names):
        until(f"{library.name} to finish {names[-1]}", lambda: set(names) <= set(self.recorded(library, "done")))

    def expect_workers(self, library, count):
        def has_count():
            workers = self.workers(library.name)
            return workers["want"] == workers["healthy"] == len(workers["instances"]) == count

        until(f"{library.name} to have {count} workers", has_count)

    def scale_out(self, library):
        # RQ and Sidekiq create a queue for its first job; the others when a worker starts.
        if library.name in ("rq", "sidekiq"):
            self.enqueue(library, "first")
            self.expect_done(library, "first")
        until(f"{library.queue} to be listed", lambda: self.jobs(library.queue) == (0, 0))
        self.expect_workers(library, library.minimum)
        self.enqueue(library, *map(str, range(200)))
        until(f"{library.queue} to be long", lambda: (self.jobs(library.queue) or [0])[0] > 20)
        self.expect_workers(library, MAX_WORKERS)

    def finish(self, library):
        self.expect_done(library, *map(str, range(200)))
        # One for each worker, so that a library that hides running jobs has busy workers scaled in.
        long_jobs = [f"long{number}" for number in range(MAX_WORKERS)]
        self.enqueue(library, *long_jobs)
        self.expect_done(library, *long_jobs)
        self.assertCountEqual([it for it in self.recorded(library, "started") if it in long_jobs], long_jobs)
        self.expect_workers(library, library.minimum)
        self.enqueue(library, "retry", "delayed", delay=DELAY_SECONDS)
        self.expect_done(library, "retry", "delayed")


class Scaling(Shop):
    def expect_explanation(self, text):
        until(text, lambda: text in self.rung.ctl("explain", "shop/keys", "-o", "json"))

    def test_a_useless_step_is_undone_after_the_running_job_and_a_trickle_keeps_its_worker(self):
        self.start(nodes=1)
        self.deploy(worker("keys", "backlog = { waiting = 'list', running = 'taken', scheduled = [] }"))
        self.redis("RPUSH list a b c d e f", "LMOVE list taken LEFT RIGHT")
        self.expect_explanation("a lock or a pause")
        self.expect_explanation("waits for the running jobs")
        self.assertEqual(self.workers("keys")["want"], MAX_WORKERS)
        self.redis("DEL taken")
        until("the step to be undone", lambda: self.workers("keys")["want"] < MAX_WORKERS)

        self.redis("DEL list")
        # No sample can see these jobs. They go on for longer than two scale-ins take.
        for _ in range(40):
            self.redis("MULTI", "RPUSH list a", "LPOP list", "EXEC")
            time.sleep(1)
        self.assertEqual(self.workers("keys")["want"], 1)
        until("the worker to stop", lambda: self.workers("keys")["want"] == 0)


class Sources(Shop):
    def sql(self, statement):
        subprocess.run(["psql", self.url("db"), "-c", statement], check=True)

    def test_keys_and_queries_are_counted_and_a_bad_source_is_reported(self):
        self.start(nodes=1)
        settings = {
            "keys": "backlog = { waiting = ['list', 'ranked'], running = 'taken', scheduled = 'later' }",
            "stream": "backlog = { waiting = 'events', group = 'mailers', scheduled = [] }",
            "rows": "backlog.sql = 'SELECT count(*) - count(worker) AS waiting, count(worker) AS running FROM jobs'",
            "writer": "backlog.sql = 'DELETE FROM jobs RETURNING 0 AS waiting'",
            "unnamed": "backlog.sql = 'SELECT 0'",
            "elsewhere": "backlog = 'bullmq'\nqueue = 'mail'",
            "suspended": "backlog = 'rq'",
            "undeclared": "queue = 'default'",
        }
        deployed = self.deploy("[db]\n" + "".join(worker(*it) for it in settings.items()))
        doctor = [self.rung.folder / "ctl", "--data", self.rung.nodes[0].data, "doctor"]
        causes = {
            "stream": "no consumer group",
            "rows": "does not exist",
            "unnamed": "must return one row",
            "elsewhere": "none of its queues",
            "undeclared": "set `backlog`",
        }
        for name, cause in causes.items():
            until(f"{name} to be held", lambda it=name: self.workers(it)["want"] == 1)
            findings = subprocess.run(doctor, check=False, capture_output=True, text=True).stdout
            for report in (deployed, findings, self.rung.ctl("explain", f"shop/{name}")):
                self.assertIn(cause, " ".join(report.split()))
        self.assertEqual(self.workers("keys")["want"], 0)
        # A queue that the app has not created yet is no failure.
        failing = {it["name"] for it in self.queues() if "error" in it}
        self.assertEqual(failing, {"sql:rows", "sql:writer", "sql:unnamed"})

        past, future = int(time.time()) - 1, int(time.time()) + 3600
        self.redis("RPUSH list a b", "ZADD ranked 9 c", "HSET taken d 1")
        self.redis(f"ZADD later {past} e {past}000 f {future} g {future}000 h")
        self.redis(*(f"XADD events {number} a b" for number in range(1, 8)), "XGROUP CREATE events mailers 0")
        self.redis("XREADGROUP GROUP mailers a COUNT 2 STREAMS events >", "XDEL events 5")
        self.redis("SADD rq:queues rq:queue:mail", "RPUSH rq:queue:mail a", "SET rq:suspended 1")
        self.sql("CREATE TABLE jobs (worker text); INSERT INTO jobs VALUES (NULL), (NULL), ('a')")
        until("the write to be refused", lambda: "read-only" in self.rung.ctl("explain", "shop/writer"))
        expected = {"redis:keys": (5, 1), "redis:stream": (4, 2), "sql:rows": (2, 1), "rq:mail": (0, 0)}
        until("the counts", lambda: {queue: self.jobs(queue) for queue in expected} == expected)
        until("a worker to start", lambda: self.workers("keys")["healthy"])
        self.assertRaisesRegex(CtlError, "not an AMQP queue", self.rung.ctl, "queue", "purge", "redis:keys")
        self.rung.ctl("alert", "rule", "queue-growing", "--threshold", "1s", "--for", "0s")
        alerts = ["alert", "ls", "-o", "json"]
        until("the alert", lambda: self.redis("RPUSH list a") or "shop/redis:keys" in self.rung.ctl(*alerts))
        until("the history", lambda: "sql:rows" in self.rung.ctl("history", "queue_depth", "-o", "json"))
        self.redis("SET list text")
        until("the wrong type", lambda: "wrong type" in self.rung.ctl("explain", "shop/keys", "-o", "json"))


if __name__ == "__main__":
    unittest.main()
