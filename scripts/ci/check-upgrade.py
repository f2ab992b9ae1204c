#!/usr/bin/env python3
"""Checks the whole upgrade path of three nodes under load.

Usage: sudo scripts/ci/check-upgrade.py OLD_DIR NEW_DIR [--ssh-only]

Each directory holds rungd and ctl. `launch.sh ssh` installs the old release and upgrades it to the
new one. `ctl upgrade` then tries a binary that crashes and one that hangs, is canceled, and resumes
with a working one. No request may fail, and no acknowledged write or cache key may be lost.

Everything runs in a private network namespace, with a stand-in for ssh. A firewall (nft) admits only
the documented UDP ports.
"""

import contextlib
import hashlib
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
NODES = {f"n{number}": f"127.65.0.{number}" for number in (1, 2, 3)}
DNS_TTL = 5
CACHE_KEYS = 200
STARTED = time.monotonic()

# Both skip their options, and treat every host as this machine.
SKIP_OPTIONS = "#!/bin/sh\nwhile :; do case $1 in -o | -F) shift 2 ;; -*) shift ;; *) break ;; esac; done\n"
SSH = SKIP_OPTIONS + 'shift\nexec sh -c "$*"\n'
SCP = SKIP_OPTIONS + 'for word; do shift; set -- "$@" "${word#*:}"; done\nexec cp "$@"\n'
FIREWALL = """table ip rung {
    chain input {
        type filter hook input priority 0
        ip daddr 127.65.0.0/24 udp dport != { 7400, 5300 } ct state != established drop
    }
}
"""
BROKEN = """#include <stdio.h>
#include <unistd.h>
int main(int argc, char **argv) {
    if (argc == 2) return puts("{\\"version\\": \\"9.0.0\\", \\"format\\": 1000}") < 0;
    FAULT;
}
"""


def step(name: str) -> None:
    print(f"\n== {name} (after {time.monotonic() - STARTED:.0f} s)", flush=True)


def check(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(f"check-upgrade: {problem}")


def output(*command: str | Path, stdin: str = "") -> str:
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, timeout=600, check=False).stdout


def wait_for(what: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + 300
    while not condition():
        check(time.monotonic() < end, f"timed out waiting for {what}")
        time.sleep(0.2)


class Visitor(threading.Thread):
    """Adds notes as a browser would: it caches DNS, and tries the next address only if one refuses."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.stopping = threading.Event()
        self.acknowledged: list[str] = []
        self.failures: list[str] = []
        self.slowest = 0.0
        self.addresses: list[str] = []
        self.expires = 0.0

    def resolve(self) -> None:
        for server in NODES.values():
            words = output("dig", "-r", f"@{server}", "-p5300", "+short", "+tries=1", "+time=1", "notes.test")
            if addresses := [line for line in words.splitlines() if line in NODES.values()]:
                self.addresses, self.expires = addresses, time.monotonic() + DNS_TTL
                return

    def post(self, text: str) -> int:
        for address in self.addresses:
            with contextlib.closing(http.client.HTTPConnection(address, 8080, timeout=30)) as connection:
                try:
                    connection.connect()
                except ConnectionRefusedError:
                    continue
                headers = {"Host": "notes.test", "Content-Type": "application/json"}
                connection.request("POST", "/notes", json.dumps({"text": text}), headers)
                return connection.getresponse().status
        raise ConnectionRefusedError(f"all of {self.addresses}")

    def run(self) -> None:
        while not self.stopping.wait(0.05):
            if time.monotonic() > self.expires:
                self.resolve()
            began = time.monotonic()
            text = f"note at {began - STARTED:.3f} s"
            try:
                status: object = self.post(text)
            except (OSError, http.client.HTTPException) as error:
                status = repr(error)
            self.slowest = max(self.slowest, time.monotonic() - began)
            if status == 201:
                self.acknowledged.append(text)
            else:
                self.failures.append(f"{text}: {status}")


class Cluster:
    def __init__(self, work: Path) -> None:
        self.work = work
        self.ctl: list[str | Path] = [work / "n1/ctl", "--data", work / "n1/data"]
        (work / "bin").mkdir()
        for name, script in {"ssh": SSH, "scp": SCP}.items():
            (work / "bin" / name).write_text(script)
            (work / "bin" / name).chmod(0o755)
        (work / "hosts").write_text("".join(f"{name} {ip} east {name}\n" for name, ip in NODES.items()))

    def launch(self, binaries: Path, *options: str | Path) -> None:
        env = {**os.environ, "RUNG_BIN": str(binaries), "PATH": f"{self.work}/bin:{os.environ['PATH']}"}
        command = [ROOT / "scripts/launch.sh", "ssh", self.work / "hosts", "--dir", self.work, *options]
        check(subprocess.run(command, env=env, check=False).returncode == 0, "launch.sh failed")

    def incarnations(self) -> list[int]:
        return [int((self.work / name / "data/incarnation").read_text()) for name in NODES]

    def url(self, tier: str) -> str:
        return output(*self.ctl, tier, "url", "notes").strip()

    def is_healthy(self) -> bool:
        losses = (output(*self.ctl, "can-lose", name) for name in NODES)
        return all(loss.startswith("yes") for loss in losses)

    def upgrade(self, file: Path, *options: str) -> subprocess.Popen[bytes]:
        wait_for("a healthy cluster", self.is_healthy)
        sha256 = hashlib.sha256(file.read_bytes()).hexdigest()
        return subprocess.Popen([*self.ctl, "upgrade", "--to", file, "--sha256", sha256, *options])

    def records(self) -> list[Any]:
        paths = (self.work / name / "data/upgrade/record.json" for name in NODES)
        return [json.loads(path.read_text()) if path.exists() else {} for path in paths]

    def stop(self) -> None:
        pids = [int(path.read_text()) for path in self.work.glob("n*/rungd.pid")]
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        for lock in self.work.glob("n*/data/lock"):
            output("flock", "-w", "60", lock, "true")


def install_old_release(cluster: Cluster, old: Path) -> None:
    app = shutil.copytree(ROOT / "examples/notes-python", cluster.work / "notes")
    manifest = app / "rung.toml"
    text = manifest.read_text().replace('"python3 ', '"/usr/bin/python3 ')
    manifest.write_text(text + "\n[cache]\n")
    cluster.launch(old, "--app", app)
    wait_for("a healthy cluster", cluster.is_healthy)


def try_broken_binary(cluster: Cluster, fault: str, *options: str) -> None:
    binary = cluster.work / "broken"
    subprocess.run(["cc", "-xc", "-o", binary, "-"], input=BROKEN.replace("FAULT", fault), text=True, check=True)
    before = cluster.incarnations()
    check(cluster.upgrade(binary, *options).wait() == 1, "the upgrade did not fail")
    restarts = sorted(now - then for now, then in zip(cluster.incarnations(), before, strict=True))
    check(restarts == [0, 0, 1], f"the nodes restarted {restarts} times")


def cancel_and_resume(cluster: Cluster) -> None:
    binary, archive = cluster.work / "newer", cluster.work / "newer.tar.gz"
    binary.write_bytes((cluster.work / "n1/rungd").read_bytes() + b"newer")
    with tarfile.open(archive, "w:gz", compresslevel=1) as tar:
        tar.add(binary, "rung-newer/bin/rungd")

    def count(key: str) -> int:
        return sum(bool(record.get(key)) for record in cluster.records())

    upgrade = cluster.upgrade(archive)
    wait_for("the second trial", lambda: count("active") == 1 and count("trial") == 1)
    at = next(name for name, record in zip(NODES, cluster.records(), strict=True) if record.get("active"))
    ctl: list[str | Path] = [cluster.ctl[0], "--data", cluster.work / at / "data"]
    operation = next(record["trial"]["operation"] for record in cluster.records() if record.get("trial"))
    subprocess.run([*ctl, "op", "cancel", str(operation)], check=True)
    check(upgrade.wait() == 1 and (count("active"), count("trial")) == (1, 0), "the upgrade was not canceled")
    step("ctl upgrade: resume")
    check(cluster.upgrade(archive).wait() == 0 and count("active") == 3, "the upgrade did not finish")


def check_ctl_upgrade(cluster: Cluster) -> None:
    keys = range(CACHE_KEYS)
    output("redis-cli", "-u", cluster.url("cache"), stdin="".join(f"SET key{key} {key}\n" for key in keys))
    step("ctl upgrade: a binary that crashes")
    try_broken_binary(cluster, "return 1")
    step("ctl upgrade: a binary that hangs")
    try_broken_binary(cluster, "pause()", "--health-timeout", "15s")
    step("ctl upgrade: a newer build, canceled at the second node")
    cancel_and_resume(cluster)
    values = output("redis-cli", "-u", cluster.url("cache"), stdin="".join(f"GET key{key}\n" for key in keys))
    check(values.split() == [str(key) for key in keys], "cache keys were lost")


def check_all(cluster: Cluster, old: Path, new: Path) -> None:
    step("launch.sh ssh: install the old release")
    install_old_release(cluster, old)
    visitor = Visitor()
    visitor.start()
    step("launch.sh ssh: upgrade")
    cluster.launch(new)
    check(cluster.incarnations() == [2, 2, 2], "not every node restarted exactly once")
    print(f"{len(visitor.failures)} failures so far; the slowest request took {visitor.slowest:.1f} s")
    visitor.slowest = 0
    if "--ssh-only" not in sys.argv:
        check_ctl_upgrade(cluster)
    visitor.stopping.set()
    visitor.join()
    stored = output("psql", cluster.url("db"), "-Atc", "SELECT text FROM notes").splitlines()
    lost = set(visitor.acknowledged) - set(stored)
    step(f"{len(visitor.acknowledged)} writes acknowledged, {len(lost)} lost, {len(visitor.failures)} failed")
    print(f"the slowest request after launch.sh took {visitor.slowest:.1f} s", *visitor.failures[:20], sep="\n")
    check(visitor.acknowledged and not lost and not visitor.failures, "requests failed, or writes were lost")


def main() -> None:
    check(len(sys.argv) >= 3 and os.geteuid() == 0, "usage: sudo scripts/ci/check-upgrade.py OLD_DIR NEW_DIR")
    if "RUNG_CHECK_ISOLATED" not in os.environ:
        # An empty /run/systemd keeps launch.sh from installing a service on this machine.
        isolate = 'ip link set lo up && { [ ! -d /run/systemd ] || mount -t tmpfs none /run/systemd; } && exec "$@"'
        command = ["unshare", "--net", "--mount", "sh", "-c", isolate, "sh", sys.executable, *sys.argv]
        os.execvpe("unshare", command, {**os.environ, "RUNG_CHECK_ISOLATED": "1"})
    subprocess.run(["nft", "-f", "-"], input=FIREWALL, text=True, check=True)
    work = Path(tempfile.mkdtemp(prefix="rung-upgrade-"))
    work.chmod(0o755)
    print(f"After a failure, the nodes' logs remain in {work}.")
    cluster = Cluster(work)
    try:
        check_all(cluster, Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
    finally:
        cluster.stop()
    shutil.rmtree(work)
    step("passed")


if __name__ == "__main__":
    main()
