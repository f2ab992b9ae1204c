"""Runs the commands of the README and the quick start, as those files have them.

RUNG_BIN stands in for the demo build. Root gets a private network; for other users, the addresses
127.0.0.11 to 127.0.0.15 must be free.
"""

import contextlib
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CLIENTS = ROOT / "target/test-clients"
TIMEOUT_SECONDS = 240
CTRL_C = "\x03"
PROMPT = r"<exit (\d+)>"
STOP = "scripts/launch.sh stop --dir .rung"
# For a part of a command: the output to wait for, and what the user then types.
DIALOGS = {
    "launch.sh demo": [(r"photos runs release 1.*not optimized.*PATH=/\S+/target/demo:", "")],
    "ctl status": [(r"n5 +east +alive", "")],
    "ctl logs -f": [(r"n\d.*\n", CTRL_C)],
    " dashboard": [(r"http://\S+\s", CTRL_C)],
    "psql ": [("accounts", "")],
    "ctl events -w": [("n2 is down", CTRL_C)],
    "Host: notes.test": [("<form", "")],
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
            assert time.monotonic() < deadline, f"timed out waiting for {pattern}"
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
        for name in ("scripts", "examples"):
            shutil.copytree(ROOT / name, self.folder / name)
        (self.folder / "target/demo").mkdir(parents=True)
        for name in ("rungd", "ctl", "photos"):
            shutil.copy(Path(os.environ["RUNG_BIN"], name), self.folder / "target/demo")
        self.addCleanup(subprocess.run, STOP.split(), cwd=self.folder, check=False)
        self.terminal = self.enterContext(contextlib.closing(Terminal(self.folder)))

    def follow(self, steps):
        for command in steps:
            if command.startswith("ctl init"):
                self.init_django_project(command)
            else:
                self.terminal.run(command)
            if command.endswith("launch.sh demo"):
                self.terminal.run("unset RUNG_BIN")
            if command.startswith("kill"):
                self.terminal.run("curl -fsS -o /dev/null http://127.0.0.11:8080/")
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
        steps = list(commands("docs/quickstart.md"))
        self.assertGreater(len(steps), 10)
        self.follow(steps)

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
