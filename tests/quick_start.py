"""Runs the commands of the README and the quick start, as those files have them.

RUNG_BIN stands in for the demo build. Root gets a private network; for other users, the addresses
127.0.0.11 to 127.0.0.15 must be free.
"""

# test: ci; control::quick_start

import contextlib
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CLIENTS = ROOT / "target/test-clients"
TIMEOUT_SECONDS = 240
CTRL_C = "\x03"
PROMPT = r"<exit (\d+)>"
SITE = "http://127.0.0.11:8080/"
STOP = "scripts/launch.sh stop --dir .rung"
# What is true by the time that a reader has typed a command.
PRECONDITIONS = {
    "ctl scale workers 0": ("ctl explain workers -o json", "No worker is needed"),
    "ctl queue ls": ("ctl queue ls", "thumbnails +n. +20 "),
}
# For a part of a command: the output to wait for, and what the user then types.
DIALOGS = {
    "launch.sh demo": [(r"photos runs release 1.*not optimized.*PATH=/\S+/target/demo:", "")],
    "ctl status": [(r"n5 +east +alive", "")],
    "ctl logs -f": [(r"n\d.*\n", CTRL_C)],
    " dashboard": [(r"http://\S+\s", CTRL_C)],
    "-c '\\d'": [("accounts", "")],
    "kill -9": [("n2 is down", CTRL_C)],
    "ctl events -w": [("thumbnails from 0 to [2-6]", CTRL_C)],
    "ctl move": [("operation", "")],
    "ctl failover": [("operation", "")],
    "createsuperuser": [
        ("Username.*:", "admin\n"),
        ("Email address:", "\n"),
        ("Password:", "only-for-tests\n"),
        (r"\(again\):", "only-for-tests\n"),
        ("created successfully", ""),
    ],
}


def commands(page):
    """The commands in a page's code blocks. In a block with prompts, the other lines are output."""
    for block in re.findall(r"(?<=\n\n)(?:    .*\n\n?)+", (ROOT / page).read_text()):
        lines = [line.strip() for line in block.splitlines() if line.strip()]
        prompted = [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
        yield from (re.sub(" +# .*", "", line) for line in prompted or lines)


def browse(finished):
    """Reloads the photo site, as a browser at the quick start's address does. An error is raised."""
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    while not finished.wait(0.2):
        for path in ("", "people"):
            with browser.open(SITE + path, timeout=TIMEOUT_SECONDS) as response:
                response.read()


class Terminal:
    """An interactive shell."""

    def __init__(self, folder):
        self.terminal, follower = os.openpty()
        subprocess.run(["stty", "-echo", "cols", "160", "rows", "100"], stdin=follower, check=True)
        variables = {"RUNG_BIN": f"{folder}/target/demo", "PS1": "<exit $?>", "HISTFILE": ""}
        self.shell = subprocess.Popen(
            ["env", "--default-signal", "setsid", "--ctty", "bash", "--norc", "--noediting"],
            cwd=folder,
            env=os.environ | variables | {"TERM": "dumb", "NO_COLOR": "1", "PAGER": "cat"},
            stdin=follower,
            stdout=follower,
            stderr=follower,
        )
        os.close(follower)
        self.unread = ""
        self.expect(PROMPT)

    def expect(self, pattern):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not (match := re.search(pattern, self.unread, re.DOTALL)):
            assert not re.search(PROMPT, self.unread), f"the command did not print {pattern}"
            assert time.monotonic() < deadline, f"timed out waiting for {pattern}: {self.unread[-800:]}"
            if select.select([self.terminal], [], [], 1)[0]:
                text = os.read(self.terminal, 1 << 16).decode(errors="replace")
                print(text, end="", flush=True)
                self.unread += text
        self.unread = self.unread[match.end() :]
        return match

    def run(self, command):
        print(f"\n$ {command}", flush=True)
        os.write(self.terminal, f"{command}\n".encode())
        typed = ""
        for output, typed in next((steps for part, steps in DIALOGS.items() if part in command), []):
            self.expect(output)
            os.write(self.terminal, typed.encode())
        code = int(self.expect(PROMPT)[1])
        assert code == 0 or (typed, code) == (CTRL_C, 128 + signal.SIGINT), f"{command}: {code}"

    def close(self):
        os.close(self.terminal)
        self.shell.wait(TIMEOUT_SECONDS)


class Pages(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="rung-")))
        # Apps run as other users.
        self.folder.chmod(0o755)
        for name in ("scripts", "examples", "docs"):
            shutil.copytree(ROOT / name, self.folder / name)
        (self.folder / "target/demo").mkdir(parents=True)
        for name in ("rungd", "ctl", "photos"):
            shutil.copy(Path(os.environ["RUNG_BIN"], name), self.folder / "target/demo")
        self.addCleanup(subprocess.run, STOP.split(), cwd=self.folder, check=False)
        self.terminal = self.enterContext(contextlib.closing(Terminal(self.folder)))

    def follow(self, steps):
        for command in steps:
            if command in PRECONDITIONS:
                query, pattern = PRECONDITIONS[command]
                self.terminal.run(f"until {query} | tee /dev/stderr | grep -qE '{pattern}'; do sleep 1; done")
            if command.startswith("ctl init"):
                self.init_django_project(command)
            else:
                self.terminal.run(command)
            if command.endswith("launch.sh demo"):
                self.terminal.run("unset RUNG_BIN")
            if command.startswith("kill"):
                self.terminal.run(f"curl -fsS -o /dev/null {SITE}")
            if command == STOP:
                self.terminal.run("ctl top 2>&1 | grep unreachable")

    def init_django_project(self, command):
        """Runs `ctl init` in a new project, and makes its build work offline."""
        # With root, the sandbox hides /tmp from the build.
        parent = "/var/cache" if os.access("/var/cache", os.W_OK) else None
        project, wheels = self.folder / "shop", self.enterContext(tempfile.TemporaryDirectory(dir=parent))
        shutil.copytree(CLIENTS / "wheels", wheels, dirs_exist_ok=True)
        self.terminal.run(f"{CLIENTS}/python/bin/python -m django startproject shop && cd shop")
        (project / "requirements.txt").write_text("Django\ngunicorn\npsycopg[binary]")
        (project / ".env").write_text("SECRET_KEY=only-for-tests\n")
        self.terminal.run(command)
        manifest = project / "rung.toml"
        before, _, after = manifest.read_text().partition("\n[env]\n")
        offline = f"PIP_NO_INDEX = 1\nPIP_FIND_LINKS = '{wheels}'"
        manifest.write_text(f"{before}\n[env]\n{offline}\n{after}")

    def test_the_quick_start(self):
        launch, *steps, stop = commands("docs/quickstart.md")
        self.assertGreater(len(steps), 10)
        self.follow([launch])
        finished = threading.Event()
        with ThreadPoolExecutor() as threads:
            browser = threads.submit(browse, finished)
            try:
                self.follow(steps)
            finally:
                finished.set()
            browser.result()
        self.terminal.run("""psql "$(ctl db url photos)" -Atc 'SELECT count(*) FROM photos' | grep -x 20""")
        self.follow([stop])

    def test_the_readme(self):
        launch, test, *steps = commands("README.md")
        self.assertEqual(test, "scripts/test.sh", "that command runs this test")
        inline = r"`((?:scripts/launch.sh|target/\S+) [^`]+)`"
        stop, dashboard = re.findall(inline, (ROOT / "README.md").read_text())
        self.follow([launch, dashboard, *steps, "cd ..", stop])


if __name__ == "__main__":
    if os.geteuid() == 0 and not os.environ.get("IS_ISOLATED"):
        script = 'ip link set lo up && IS_ISOLATED=1 exec "$@"'
        os.execvp("unshare", ["unshare", "--net", "sh", "-c", script, "-", sys.executable, *sys.argv])
    unittest.main()
