#!/usr/bin/env python3
"""Measures an app's latency alone and beside an app that leaks memory, forks or spins.

One node runs both apps, and only the offender has limits. The phases alternate in several rounds,
so that a change in the machine's load affects all of them. Exits with 1 if a request fails, the
offender does not reach its limit, or a p99 is more than twice the p99 alone. Requires root.
"""

import argparse
import http.client
import shutil
import sys
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from harness import BIN, Cluster, cluster, wait_for

PROGRAM = Path(__file__).resolve().parent / "offender.py"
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


def get(rung: Cluster, app: str, path: str = "/") -> bool:
    with closing(http.client.HTTPConnection(rung.nodes[0].address, 8080, timeout=10)) as connection:
        try:
            connection.request("GET", path, headers={"Host": f"{app}.test"})
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False


def deploy(rung: Cluster, app: str, limits: str) -> None:
    folder = rung.folder / app
    folder.mkdir()
    shutil.copy(PROGRAM, folder)
    web = f'command = "python3 {PROGRAM.name}"\ninstances = 1\nhealth = "/up"\n{limits}'
    (folder / "rung.toml").write_text(f'name = "{app}"\ndomain = "{app}.test"\n[web]\n{web}')
    rung.ctl("deploy", str(folder))
    wait_for(app, lambda: get(rung, app))


def offender(rung: Cluster) -> Any:
    return next(app for app in rung.status()["apps"] if app["name"] == "offender")["web"]["instances"][0]


def is_offender_idle(rung: Cluster) -> bool:
    usage = offender(rung).get("usage")
    return bool(usage) and usage["processes"] == 1 and usage["millicpus"] < 50


def run_phase(rung: Cluster, name: str, seconds: int, phase: Phase) -> None:
    wait_for("an idle offender", lambda: is_offender_idle(rung))
    # The offense outlasts the measurement, so that the status below still shows it.
    if name in OFFENSES and not get(rung, "offender", f"/{name}/{seconds + 2}"):
        sys.exit(f"could not start {name}")
    end = time.monotonic() + seconds
    while (started := time.monotonic()) < end:
        phase.failures += not get(rung, "neighbor")
        phase.latencies.append(time.monotonic() - started)
        time.sleep(REQUEST_PAUSE)
    if name in OFFENSES:
        phase.is_contained &= OFFENSES[name](offender(rung))


def measure(rung: Cluster, rounds: int, seconds: int) -> bool:
    """Prints the figures and returns whether the neighbor was protected."""
    deploy(rung, "neighbor", "")
    deploy(rung, "offender", LIMITS)
    phases = {name: Phase() for name in ["alone", *OFFENSES]}
    for number in range(rounds):
        print(f"round {number + 1} of {rounds} ...", file=sys.stderr)
        for name, phase in phases.items():
            run_phase(rung, name, seconds, phase)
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
    with cluster(BIN) as rung:
        return 0 if measure(rung, options.rounds, options.seconds) else 1


if __name__ == "__main__":
    sys.exit(main())
