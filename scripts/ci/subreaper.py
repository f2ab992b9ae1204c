"""Runs a command and reaps its orphans, so that the CPU time of daemons counts toward this process."""

import ctypes
import os
import subprocess
import sys

PR_SET_CHILD_SUBREAPER = 36

ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
command = subprocess.Popen(sys.argv[1:])
while command.returncode is None:
    pid, status = os.wait()
    if pid == command.pid:
        command.returncode = os.waitstatus_to_exitcode(status)
sys.exit(command.returncode if command.returncode >= 0 else f"killed by signal {-command.returncode}")
