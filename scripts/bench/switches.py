"""Counts context switches with perf. Unlike /proc, it includes threads and children that exit."""

import contextlib
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from one_site import descendants

ATTACH_ATTEMPTS = 10
SWITCH = re.compile(r"^ *(\S.*\S) +([\d.]+): PERF_RECORD_SWITCH OUT( preempt)?", re.MULTILINE)


@dataclass
class Switches:
    total: int = 0
    # The voluntary switches, by thread name.
    wakeups: Counter[str] = field(default_factory=Counter)


def servers(nodes: list[int]) -> list[int]:
    """The processes of these nodes and of their PostgreSQL servers, without the apps."""
    found = []
    for pid in (child for node in nodes for child in descendants(node)):
        with contextlib.suppress(OSError):
            if pid in nodes or Path(f"/proc/{pid}/comm").read_text() == "postgres\n":
                found.append(pid)
    return found


def cpu_ms(pids: list[int]) -> dict[int, float]:
    times = {}
    for pid in pids:
        with contextlib.suppress(OSError):
            times[pid] = time.clock_gettime(~pid << 3 | 2) * 1000
    return times


def attach(pids: list[int], data: str) -> subprocess.Popen[bytes]:
    """Records until perf's input is closed. An attempt fails if a thread exits while perf attaches."""
    record = ["perf", "record", "-BNT", "--no-bpf-event", "--switch-events", "-e", "dummy", "-k", "mono", "-m", "8M"]
    for _ in range(ATTACH_ATTEMPTS):
        running = ",".join(str(pid) for pid in pids if Path(f"/proc/{pid}").exists())
        command = [*record, "-o", data, "-p", running, "--", "sh", "-c", "echo; cat"]
        perf = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        if perf.stdout and perf.stdout.readline():
            return perf
        error = perf.communicate()[1].decode()
    sys.exit(f"perf cannot attach to the servers: {error}")


@contextlib.contextmanager
def count_switches(pids: list[int]) -> Iterator[Switches]:
    """The result is filled in when the block ends."""
    switches = Switches()
    with tempfile.TemporaryDirectory() as folder:
        data = f"{folder}/perf.data"
        with attach(pids, data) as perf:
            start = time.monotonic()
            yield switches
            end = time.monotonic()
            perf.communicate()
        script = ["perf", "script", "-i", data, "--show-switch-events", "--show-lost-events", "-F", "comm,time"]
        events = subprocess.check_output(script, text=True)
    if "PERF_RECORD_LOST" in events:
        sys.exit("perf has lost events; repeat the run on a quiet machine")
    for thread, moment, preempted in SWITCH.findall(events):
        if start <= float(moment) <= end:
            switches.total += 1
            switches.wakeups[re.sub(r"^rung-|-\d*$", "", thread)] += not preempted
