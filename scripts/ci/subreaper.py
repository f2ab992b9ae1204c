"""Runs a command as the parent of all its orphans, and kills those that outlive it.

The CPU time of daemons thus counts toward this process, and a failed job leaves no cluster running.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36


def kill_descendants() -> None:
    """The children of a killed process become this one's, and the next pass finds them."""
    with contextlib.suppress(ChildProcessError):
        while True:
            for pid in filter(str.isdigit, os.listdir("/proc")):
                with contextlib.suppress(OSError):
                    if b"\nPPid:\t%d\n" % os.getpid() in Path(f"/proc/{pid}/status").read_bytes():
                        os.kill(int(pid), signal.SIGKILL)
            os.wait()


ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
try:
    command = subprocess.Popen(sys.argv[1:])
    while command.returncode is None:
        pid, status = os.wait()
        if pid == command.pid:
            command.returncode = os.waitstatus_to_exitcode(status)
finally:
    kill_descendants()
sys.exit(command.returncode if command.returncode >= 0 else f"killed by signal {-command.returncode}")
