"""Rollouts and shutdowns neither repeat nor interrupt the work of workers."""

# test: ci; workers::probation Probation.test_a_crash_while_loading_keeps_the_old_workers
# test: ci; workers::launchers Launchers
# test: slice; workers::singleton Singleton
# test: slice; workers::shutdown Shutdown
# test: long; workers::probation_exceptions Probation.test_no_fix_is_blocked

import hashlib
import shutil
import signal
import socket
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "scripts/bench"))

from harness import BIN, cluster, wait_for

GOOD = "sleep 3600"
BROKEN = "sleep 4; echo ImportError: no mailer; exit 1"
BACKLOG = "backlog = { waiting = 'jobs', running = [], scheduled = [] }"
# A server with one child. Each records its signals, and the server then finishes a job.
POOL = """
import os, signal, socket, sys, time
def note(event):
    with open(f"{os.environ['NOTES']}/{sys.argv[1]}", "a") as file:
        print(event, file=file)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
child = os.fork()
if not child:
    signal.sigwait([signal.SIGTERM])
    sys.exit(note("child"))
if "PORT" in os.environ:
    listener = socket.create_server((os.environ["HOST"], int(os.environ["PORT"])))
note("ready")
signal.sigwait([signal.SIGTERM])
note("term")
if signal.sigtimedwait([signal.SIGTERM], 2):
    note("again")
print("the pipe is still open", flush=True)
note("finished")
if "PORT" not in os.environ:
    os.kill(child, signal.SIGKILL)
"""
# Records its start, and its exit a second after SIGTERM.
CLOCK = """
import os, signal, sys, time
def note(event):
    with open(f"{os.environ['NOTES']}/{sys.argv[1]}", "a") as file:
        print(event, file=file)
os.umask(0)  # The app has another user on each node.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
note("start")
signal.sigwait([signal.SIGTERM])
time.sleep(1)
note("exit")
"""
# Ignores SIGTERM, runs until the test creates a file, and then uses a store.
JOB = """
import os, pathlib, signal, subprocess, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
notes = pathlib.Path(os.environ["NOTES"], sys.argv[1])
with notes.open("a") as file:
    print("start", file=file, flush=True)
    while not notes.with_suffix(".end").exists():
        time.sleep(0.1)
    notes.with_suffix(".end").unlink()
    subprocess.run(["redis-cli", "-u", os.environ["REDIS_URL"], "set", sys.argv[1], "done"], stdout=file)
"""


class Apps(unittest.TestCase):
    NODES = 1

    def setUp(self):
        self.rung = self.enterContext(cluster(BIN, self.NODES))
        self.notes = self.rung.folder / "notes"
        self.notes.mkdir()
        self.notes.chmod(0o777)

    def noted(self, name):
        return (self.notes / name).read_text().split() if (self.notes / name).exists() else []

    def ctl(self, *arguments):
        command = [self.rung.folder / "ctl", "--data", self.rung.nodes[0].data, *arguments]
        return subprocess.run(command, check=False, capture_output=True, text=True, timeout=300)

    def deploy(self, name, sections, files=None):
        folder = self.rung.folder / name
        folder.mkdir(exist_ok=True)
        for path, text in {"rung.toml": f"name = '{name}'\n{sections}", **(files or {})}.items():
            (folder / path).write_text(text)
        return self.ctl("deploy", folder)

    def expect(self, result, warning=None):
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertEqual("crashed" in result.stderr, warning is not None, result.stderr)
        self.assertIn(warning or "", result.stderr)


class Probation(Apps):
    def release(self, name, command, keys=""):
        return self.deploy(name, f"[redis]\n[worker.mail]\ncommand = '{command}'\n{keys}\n")

    def workers(self, name):
        return next(it for it in self.rung.status()["apps"] if it["name"] == name)["workers"][0]["instances"]

    def enqueue(self, name):
        url = self.rung.ctl("redis", "url", name).strip()
        subprocess.run(["redis-cli", "-u", url, "rpush", "jobs", "1"], check=True, capture_output=True)

    def run_all(self, *cases):
        with ThreadPoolExecutor(len(cases)) as threads:
            for case, result in [(it, threads.submit(it, it.__name__.replace("_", "-"))) for it in cases]:
                with self.subTest(case.__name__):
                    result.result()

    def expect_rollback(self, name, change):
        before = [it["pid"] for it in self.workers(name)]
        result = change()
        self.assertNotEqual(result.returncode, 0, result.stderr)
        self.assertIn("ImportError: no mailer", result.stderr)
        self.assertEqual([it["pid"] for it in self.workers(name)], before)

    def test_a_crash_while_loading_keeps_the_old_workers(self):
        def busy_queue(name):
            keys = f"instances = 2\n{BACKLOG}"
            self.expect(self.release(name, GOOD, keys))
            self.enqueue(name)
            self.expect_rollback(name, lambda: self.release(name, BROKEN, keys))

        def variable(name):
            self.expect(self.release(name, f"test $TYPO || {GOOD}; {BROKEN}", BACKLOG))
            self.expect_rollback(name, lambda: self.ctl("env", "set", name, "TYPO=1"))

        def zero_workers(name):
            keys = f"instances = '0..2'\n{BACKLOG}"
            self.expect(self.release(name, GOOD, keys))
            self.expect(self.release(name, "echo NameError: x; exit 1", keys), "NameError: x")

        def singleton(name):
            self.expect(self.release(name, GOOD))
            result = self.release(name, BROKEN)
            self.assertNotEqual(result.returncode, 0, result.stderr)
            self.assertIn("ImportError: no mailer", result.stderr)
            self.assertEqual([(it["release"], it["state"]) for it in self.workers(name)], [(1, "healthy")])

        self.run_all(busy_queue, variable, zero_workers, singleton)

    def test_no_fix_is_blocked(self):
        def scheduler(name):
            lock = self.rung.folder / "lock"
            lock.touch(0o644)
            for command, warning in ((GOOD, None), (f"{GOOD}0", None), (BROKEN, "`ctl rollback")):
                self.expect(self.release(name, f'flock -n {lock} -c "{command}"', "strategy = 'replace'"), warning)

        def already_broken(name):
            self.expect(self.release(name, BROKEN, "instances = 3"), "no mailer")
            self.expect(self.release(name, "exit 1", "instances = 3"), "the old workers fail too")
            self.expect(self.release(name, GOOD, "instances = 3"))

        def broken_singleton(name):
            self.expect(self.release(name, BROKEN), "no mailer")
            self.expect(self.release(name, "exit 1"), "the old workers fail too")

        def during_a_job(name):
            self.expect(self.release(name, GOOD, BACKLOG))
            self.enqueue(name)
            self.expect(self.release(name, "redis-cli -u $REDIS_URL blpop none 4; exit 1", BACKLOG), "during a job")

        def single_crash(name):
            self.expect(self.release(name, GOOD))
            command = f"test $(redis-cli -u $REDIS_URL incr starts) = 1 || {GOOD}; {BROKEN}"
            self.expect(self.release(name, command), "recovered")

        def clean_exit(name):
            self.expect(self.release(name, GOOD))
            self.expect(self.release(name, "sleep 4"))

        def revoked_key(name):
            self.expect(self.release(name, f"test $KEY || {GOOD}; {BROKEN}"))
            self.expect(self.ctl("env", "set", name, "KEY=new", "--no-rollback"), "`ctl env set")

        def skipped(name):
            self.expect(self.release(name, GOOD))
            results = [self.release(name, BROKEN, "auto_rollback = false")]
            results += [self.ctl("rollback", name), self.ctl("restart", name), self.ctl("scale", f"{name}/mail", "0")]
            for result in [*results, self.release(name, "exit 1")]:
                self.expect(result)
                self.assertNotIn("try the new workers", result.stderr)

        self.run_all(
            scheduler, already_broken, broken_singleton, during_a_job, single_crash, clean_exit, revoked_key, skipped
        )


class Singleton(Apps):
    NODES = 3

    def test_only_workers_that_share_their_work_overlap(self):
        sections = (
            f"[redis]\n[env]\nNOTES = '{self.notes}'\n"
            "[worker.clock]\ncommand = '/usr/bin/python3 clock.py clock'\n"
            f"[worker.mail]\ncommand = '/usr/bin/python3 clock.py mail'\n{BACKLOG}\n"
        )

        def host():
            name = self.rung.status()["apps"][0]["workers"][0]["instances"][0]["node"]
            return next(it for it in self.rung.nodes if it.name == name)

        self.expect(self.deploy("shop", sections, {"clock.py": CLOCK}))
        self.expect(self.deploy("shop", sections, {"version": "2"}))
        self.assertEqual(self.noted("mail"), ["start", "start", "exit"])
        for change in (("rollback", "shop"), ("env", "set", "shop", "A=1"), ("restart", "shop")):
            self.expect(self.ctl(*change))
        self.rung.add_node()
        self.expect(self.ctl("rebalance"))

        rebooted = host()
        rebooted.stop()
        wait_for("the start on another node", lambda: len(self.noted("clock")) >= 11)
        rebooted.start()
        wait_for("the node's return", self.rung.is_settled)
        self.assertNotRegex(rebooted.log.read_text().rpartition('"stopping"')[2], r'"from":"Starting"')

        self.expect(self.ctl("node", "drain", host().name))
        wait_for("the last start", lambda: len(self.noted("clock")) >= 13)
        self.assertEqual(self.noted("clock"), ["start", "exit"] * 6 + ["start"])


class Shutdown(Apps):
    NODES = 0

    def setUp(self):
        super().setUp()
        self.systemd = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self.systemd.bind(str(self.rung.folder / "notify"))
        self.systemd.settimeout(30)
        self.node = self.rung.add_node(prefix=["env", f"NOTIFY_SOCKET={self.rung.folder}/notify"])
        wait_for("the roles to be placed", self.rung.is_settled)
        sections = (
            f"[redis]\n[env]\nNOTES = '{self.notes}'\n"
            "[worker.mail]\ncommand = 'exec /usr/bin/python3 job.py mail'\nauto_rollback = false\n"
            "[cron.report]\ncommand = '/usr/bin/python3 job.py report'\nschedule = '0 0 29 2 *'\n"
        )
        self.expect(self.deploy("shop", sections, {"job.py": JOB}))
        wait_for("the job", lambda: self.noted("mail"))

    def await_extensions(self, count):
        """The node sends one each second."""
        for _ in range(count):
            self.assertRegex(self.systemd.recv(100), rb"^EXTEND_TIMEOUT_USEC=\d+$")

    def finish(self, job):
        before = self.noted(job)
        (self.notes / f"{job}.end").touch()
        wait_for(f"the end of {job}", lambda: self.noted(job)[: len(before) + 1] == [*before, "OK"], 30)

    def test_jobs_finish_while_the_stores_serve(self):
        with ThreadPoolExecutor() as threads:
            threads.submit(self.ctl, "cron", "run", "shop", "report")
            wait_for("the cron job", lambda: self.noted("report"))
            self.node.process.terminate()
            self.await_extensions(28)
            self.finish("mail")
            self.await_extensions(3)
            self.finish("report")
            self.assertEqual(self.node.process.wait(30), 0)
        self.assertEqual(self.noted("mail"), ["start", "OK"])

        self.node.start()
        self.assertIn(" ok, ", self.rung.ctl("cron", "ls"))
        self.node.kill()

    def test_an_upgrade_waits_for_jobs_and_so_does_its_launcher(self):
        binary = Path(shutil.copy(self.rung.folder / "rungd", self.rung.folder / "next"))
        with binary.open("ab") as file:
            file.write(b"another build")
        options = ["--sha256", hashlib.sha256(binary.read_bytes()).hexdigest(), "--health-timeout", "30s"]
        with ThreadPoolExecutor() as threads:
            upgrade = threads.submit(self.ctl, "upgrade", "--to", binary, "--allow-downtime", *options)
            wait_for("the worker's signal", lambda: "with SIGTERM" in self.rung.ctl("logs", "shop"))
            with self.assertRaises(TimeoutError):
                upgrade.result(35)
            self.finish("mail")
            self.expect(upgrade.result())
        wait_for("the next job", lambda: self.noted("mail") == ["start", "OK", "start"])

        self.node.process.terminate()
        self.await_extensions(33)
        self.node.process.send_signal(signal.SIGINT)
        self.assertEqual(self.node.process.wait(30), 0)

    def test_a_unit_that_cannot_be_extended_is_stopped_in_time(self):
        self.node.kill()
        self.node.prefix = ["sh", "-c", 'SYSTEMD_EXEC_PID=$$ exec "$@"', "sh"]
        self.node.start()
        wait_for("the next job", lambda: self.noted("mail") == ["start", "start"])
        self.node.process.terminate()
        self.assertEqual(self.node.process.wait(40), 0)


class Launchers(Apps):
    def commands(self, program):
        return {
            "npm": "npm run pool",
            "nested": "npm run outer --",
            "yarn": "yarn pool",
            "pnpm": "pnpm run pool",
            "timeout": f"timeout 1h {program}",
            "loop": f"sh -c 'while :; do {program} $0; done'",
            "forwarding": f"""bash -c 'trap "kill \\$!" TERM; {program} $0 & wait; wait'""",
            "trap": f"sh -c 'trap exit TERM; {program} $0; :'",
            "pipeline": f"sh -c '{program} $0 | tee /dev/null | while read -r line; do :; done'",
            "fed": f"sh -c 'yes | {program} $0 | cat'",
        }

    def test_each_program_gets_one_sigterm_and_its_child_none(self):
        # Apps run as other users, who may not be able to read the original.
        tools = shutil.copytree(ROOT / "target/test-clients/launchers", self.rung.folder / "tools", symlinks=True)
        notes = self.notes
        program = "/usr/bin/python3 pool.py"
        commands = self.commands(program)
        expected = {name: ["ready", "term", "finished"] for name in [*commands, "web"]}
        expected["web"].append("child")
        for name in expected:
            (notes / name).touch()
            (notes / name).chmod(0o666)
        sections = (
            "domain = 'shop.test'\n[web]\ncommand = 'npm run pool web'\nhealth = 'tcp'\nauto_rollback = false\n"
            f"[env]\nNOTES = '{notes}'\nPATH = '{tools}/node_modules/.bin:/usr/local/bin:/usr/bin:/bin'\n"
            "NPM_CONFIG_UPDATE_NOTIFIER = 'false'\n"
        ) + "".join(f"[worker.{name}]\ncommand = '''{command} {name}'''\n" for name, command in commands.items())
        package = f'{{"scripts": {{"pool": "{program}", "outer": "true && cross-env A=1 npm run pool"}}}}'
        self.expect(self.deploy("shop", sections, {"pool.py": POOL, "package.json": package}))
        wait_for("every program", lambda: all((notes / name).read_text() for name in expected))
        # A process that stays would hold this up for its drain_timeout of ten minutes.
        self.expect(self.ctl("app", "rm", "shop"))
        self.assertEqual({name: (notes / name).read_text().split() for name in expected}, expected)


if __name__ == "__main__":
    unittest.main()
