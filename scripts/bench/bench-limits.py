"""Measures an app's latency alone and beside an app that leaks memory, forks or spins.

One node runs both apps, and only the offender has limits. The phases alternate in several rounds,
so that a change in the machine's load affects all of them. Exits with 1 if a request fails, the
offender does not reach its limit, or a p99 is more than twice the p99 alone. Requires root.
"""

import argparse
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

BIN = Path(os.environ["RUNG_BIN"]).resolve()
PROGRAM = Path(__file__).resolve().parent / "offender.py"
ADDRESS = "127.0.63.11"
SETUP_TIMEOUT = 120
REQUEST_PAUSE = 0.005
LIMITS = 'memory = "128MB"\ncpu = 0.5\nprocesses = 32\n'
# The offender's endpoints, and how its status shows that a limit has contained it.
OFFENSES: dict[str, Callable[[Any], bool]] = {
    "leak-child": lambda instance: "out of memory" in (instance["problem"] or ""),
    "fork": lambda instance: instance["usage"]["processes"] == 32,
    "spin": lambda instance: 250 <= instance["usage"]["millicpus"] <= 550,
}


@dataclass
class Phase:
    latencies: list[float] = field(default_factory=list)
    failures: int = 0
    is_contained: bool = True

    def percentile(self, percent: int) -> float:
        return sorted(self.latencies)[len(self.latencies) * percent // 100] * 1000


def wait_for(what: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + SETUP_TIMEOUT
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.2)


def get(app: str, path: str = "/") -> bool:
    with closing(http.client.HTTPConnection(ADDRESS, 8080, timeout=10)) as connection:
        try:
            connection.request("GET", path, headers={"Host": f"{app}.test"})
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False


class Node:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        command = ["setpriv", "--pdeathsig", "KILL", str(BIN / "rungd"), "--name", "n1"]
        command += ["--data", str(directory / "n1"), "--bind", ADDRESS]
        with (directory / "n1.log").open("wb") as log:
            self.process = subprocess.Popen(
                command, stdout=log, stderr=log, start_new_session=True
            )

    def close(self) -> None:
        self.process.terminate()
        try:
            self.process.wait(40)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def ctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [str(BIN / "ctl"), "--data", str(self.directory / "n1"), *arguments]
        return subprocess.run(
            command, check=False, capture_output=True, text=True, timeout=300
        )

    def deploy(self, app: str, limits: str) -> None:
        folder = self.directory / app
        folder.mkdir()
        shutil.copy(PROGRAM, folder)
        web = f'command = "python3 {PROGRAM.name}"\ninstances = 1\nhealth = "/up"\n{limits}'
        (folder / "rung.toml").write_text(
            f'name = "{app}"\ndomain = "{app}.test"\n[web]\n{web}'
        )
        result = self.ctl("deploy", str(folder))
        if result.returncode:
            sys.exit(f"could not deploy {app}: {result.stderr}")
        wait_for(app, lambda: get(app))

    def offender(self) -> Any:
        apps = json.loads(self.ctl("status", "-o", "json").stdout)["apps"]
        return next(app for app in apps if app["name"] == "offender")["web"][
            "instances"
        ][0]

    def is_offender_idle(self) -> bool:
        usage = self.offender().get("usage")
        return bool(usage) and usage["processes"] == 1 and usage["millicpus"] < 50


def run_phase(node: Node, name: str, seconds: int, phase: Phase) -> None:
    wait_for("an idle offender", node.is_offender_idle)
    # The offense outlasts the measurement, so that the status below still shows it.
    if name in OFFENSES and not get("offender", f"/{name}/{seconds + 2}"):
        sys.exit(f"could not start {name}")
    end = time.monotonic() + seconds
    while (started := time.monotonic()) < end:
        phase.failures += not get("neighbor")
        phase.latencies.append(time.monotonic() - started)
        time.sleep(REQUEST_PAUSE)
    if name in OFFENSES:
        phase.is_contained &= OFFENSES[name](node.offender())


def measure(node: Node, rounds: int, seconds: int) -> bool:
    """Prints the figures and returns whether the neighbor was protected."""
    wait_for("the node", lambda: node.ctl("status").returncode == 0)
    node.deploy("neighbor", "")
    node.deploy("offender", LIMITS)
    phases = {name: Phase() for name in ["alone", *OFFENSES]}
    for number in range(rounds):
        print(f"round {number + 1} of {rounds} ...", file=sys.stderr)
        for name, phase in phases.items():
            run_phase(node, name, seconds, phase)
    print("phase       requests  failed  median ms  p99 ms  p99/alone  contained")
    is_protected = True
    for name, phase in phases.items():
        ratio = phase.percentile(99) / phases["alone"].percentile(99)
        contained = "-" if name == "alone" else "yes" if phase.is_contained else "no"
        print(
            f"{name:10}{len(phase.latencies):10}{phase.failures:8}{phase.percentile(50):11.2f}"
            f"{phase.percentile(99):8.2f}{ratio:11.2f}  {contained}"
        )
        is_protected &= phase.is_contained and not phase.failures and ratio <= 2
    return is_protected


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--seconds", type=int, default=10, help="of each phase; at least 7"
    )
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    directory = Path(tempfile.mkdtemp(prefix="rung-limits-"))
    # Apps run as other users and must be able to traverse it.
    directory.chmod(0o711)
    is_protected = False
    try:
        with closing(Node(directory)) as node:
            is_protected = measure(node, options.rounds, options.seconds)
    finally:
        if is_protected:
            shutil.rmtree(directory)
        else:
            print(f"the node's log is in {directory}", file=sys.stderr)
    return 0 if is_protected else 1


if __name__ == "__main__":
    sys.exit(main())
