"""Counts the syncs, system calls and allocations of processes with perf.

Each counted allocation traps into the kernel, so do not measure CPU time meanwhile.
"""

import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from switches import ATTACH_ATTEMPTS

PROBE_GROUP = f"rung_bench_{os.getpid()}"
ALLOCATORS = ["malloc", "calloc", "realloc", "posix_memalign"]
SYSTEM_CALLS = {
    "syncs": ["syscalls:sys_enter_fsync", "syscalls:sys_enter_fdatasync"],
    "system calls": ["raw_syscalls:sys_enter"],
    "datagram sends": ["syscalls:sys_enter_sendmsg"],
}


@contextlib.contextmanager
def allocation_probes() -> Iterator[dict[str, list[str]]]:
    """The events of the C library's allocator, which Rust and SQLite use too."""
    libc = re.findall(r"/\S+/libc\.so\S*", Path("/proc/self/maps").read_text())[0]
    try:
        for name in ALLOCATORS:
            subprocess.run(["perf", "probe", "-q", "-x", libc, "-a", f"{PROBE_GROUP}:{name}={name}"], check=True)
        yield {"allocations": [f"{PROBE_GROUP}:{name}" for name in ALLOCATORS]}
    finally:
        subprocess.run(["perf", "probe", "-q", "-d", f"{PROBE_GROUP}:*"], check=False)


def count(pids: list[int], events: dict[str, list[str]], seconds: int) -> dict[str, float]:
    """The rate per second of each group of events. An attempt fails if a thread exits while perf attaches."""
    names = ",".join(event for group in events.values() for event in group)
    for _ in range(ATTACH_ATTEMPTS):
        running = ",".join(str(pid) for pid in pids if Path(f"/proc/{pid}").exists())
        command = ["perf", "stat", "-x,", "--log-fd", "1", "-e", names, "-p", running, "--", "sleep", str(seconds)]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode == 0:
            counted = {event: int(value) for value, event in re.findall(r"^(\d+),,([^,]+),", result.stdout, re.MULTILINE)}
            return {name: sum(counted[event] for event in group) / seconds for name, group in events.items()}
    sys.exit(f"perf cannot attach to the servers: {result.stderr}")
