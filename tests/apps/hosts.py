"""The two ways to run an app. Both listen on the same address, one after the other."""

import contextlib
import hashlib
import os
import shutil
import signal
import socket
import subprocess
import tomllib

import install
from catalog import DOMAIN, PORT
from harness import wait_for

NAME = "seeds"


class Alone:
    """One process of the framework's server, which restarts for each change."""

    def __init__(self, app, address, folder):
        self.app, self.address, self.folder = app, address, folder
        self.process, self.edition = None, 1
        self.variables = install.environment(app) | {"HOST": address, "PORT": str(PORT), "HOME": str(folder)}
        # Otherwise each start compiles the framework again.
        self.variables.pop("PYTHONDONTWRITEBYTECODE", None)
        (folder / "uploads").mkdir(parents=True)

    def is_listening(self):
        with socket.socket() as client:
            return client.connect_ex((self.address, PORT)) == 0

    def close(self):
        if self.process:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            wait_for("the app to close its port", lambda: not self.is_listening())

    def deploy(self, edition):
        self.close()
        self.edition = edition
        folder, log = install.CACHE / self.app.name / str(edition), self.folder / "log"
        if self.app.uploads:
            install.run(f'rm -rf {self.app.uploads}; ln -s "$HOME/uploads" {self.app.uploads}', folder, self.variables)
        with log.open("w") as file:
            self.process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", "sh", "-c", f"exec {self.app.start}"],
                cwd=folder, env=self.variables, stdin=subprocess.DEVNULL, stdout=file, stderr=file, process_group=0,
            )
        wait_for("the app to listen", lambda: self.process.poll() is not None or self.is_listening())
        assert self.process.poll() is None, log.read_text()

    def scale(self, count):
        """Visitors must not notice the number of instances."""

    def set_variable(self, name, value):
        self.variables[name] = value
        self.deploy(self.edition)

    def crash(self):
        self.deploy(self.edition)

    def roll_back(self):
        self.deploy(1)


class OnRung:
    """One node, which builds the source with the unedited manifest of `ctl init`."""

    def __init__(self, app, address, rung):
        self.app, self.rung, self.source = app, rung, rung.folder / NAME
        rung.add_node(address=address)
        wait_for("the roles to be placed", rung.is_settled)
        install.write_source(app, 1, self.source)
        rung.ctl("init", str(self.source), "--domain", DOMAIN)
        self.manifest = (self.source / "rung.toml").read_text()
        self.is_sticky = tomllib.loads(self.manifest)["web"].get("sticky", False)

    def deploy(self, edition):
        install.write_source(self.app, edition, self.source)
        self.rung.ctl("deploy", str(self.source))

    def scale(self, count):
        self.rung.ctl("scale", "web", str(count))

    def set_variable(self, name, value):
        self.rung.ctl("env", "set", NAME, f"{name}={value}")

    def healthy_processes(self):
        instances = self.rung.status()["apps"][0]["web"]["instances"]
        return {it["pid"] for it in instances if it["state"] == "healthy"}

    def wait_for_two(self, other_than=frozenset()):
        wait_for("two healthy instances", lambda: len(self.healthy_processes() - other_than) == 2, 300)

    def crash(self):
        self.wait_for_two()
        processes = self.healthy_processes()
        for pid in processes:
            os.killpg(pid, signal.SIGKILL)
        self.wait_for_two(other_than=processes)

    def roll_back(self):
        self.rung.ctl("rollback", NAME)

    def upgrade(self, binaries):
        program = self.rung.folder / "new"
        subprocess.run(["strip", "-o", program, binaries / "rungd"], check=True)
        checksum = hashlib.sha256(program.read_bytes()).hexdigest()
        self.rung.ctl("upgrade", "--allow-downtime", "--to", str(program), "--sha256", checksum)
        shutil.copy(binaries / "ctl", self.rung.folder)
