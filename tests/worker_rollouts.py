"""A rollout keeps the old workers if the new ones crash, and stops programs behind real launchers."""

# test: ci; workers::probation Probation.test_a_crash_while_loading_keeps_the_old_workers
# test: ci; workers::launchers Launchers
# test: long; workers::probation_exceptions Probation.test_no_fix_is_blocked

import shutil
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


class Apps(unittest.TestCase):
    def setUp(self):
        self.rung = self.enterContext(cluster(BIN))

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
            self.expect(self.release(name, f"test $TYPO || {GOOD}; {BROKEN}"))
            self.expect_rollback(name, lambda: self.ctl("env", "set", name, "TYPO=1"))

        def zero_workers(name):
            keys = f"instances = '0..2'\n{BACKLOG}"
            self.expect(self.release(name, GOOD, keys))
            self.expect(self.release(name, "echo NameError: x; exit 1", keys), "NameError: x")

        self.run_all(busy_queue, variable, zero_workers)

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

        self.run_all(scheduler, already_broken, during_a_job, single_crash, clean_exit, revoked_key, skipped)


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
        }

    def test_each_program_gets_one_sigterm_and_its_child_none(self):
        # Apps run as other users, who may not be able to read the original.
        tools = shutil.copytree(ROOT / "target/test-clients/launchers", self.rung.folder / "tools", symlinks=True)
        notes = self.rung.folder / "notes"
        notes.mkdir()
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
