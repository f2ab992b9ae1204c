"""Builds and runs a selection of test jobs, as many at once as the CPUs allow.

Most tests of Rung wait for timeouts and elections, and some compute. `cargo test` runs one
program after the other with a fixed number of threads, which leaves the CPUs idle most of the
time. This runner starts another job whenever CPU time is free, so a slow machine automatically
runs fewer at once. scripts/test.sh calls it.
"""

import argparse
import contextlib
import math
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator
from pathlib import Path

import programs
from jobs import MODES, ROOT, Job, JobError, find_jobs, select

LOGS = ROOT / "target/test-logs"
IS_LONG = os.environ.get("RUNG_TEST_LONG") == "1"
JOB_TIMEOUT_SECONDS = 3600 if IS_LONG else 900
KILL_TIMEOUT_SECONDS = 10
CPUS = os.sched_getaffinity(0)
# A cluster needs little CPU time until its load begins, so the measurement alone admits too many.
MAX_JOBS = 2 * len(CPUS)
# Above this share of the CPUs, no job starts. The rest absorbs the bursts of running jobs.
MAX_CPU_SHARE = 0.65
SAMPLE_SECONDS = 0.5
# No job of the slice starts later than this after the first one.
SLICE_SECONDS = int(os.environ.get("RUNG_SLICE_SECONDS", "180"))
# A run that has already taken this long, with its build, omits the slice.
SLICE_CUTOFF_SECONDS = 3600
# How far the slice advances with each commit. A slow machine runs about this many jobs.
SLICE_STEP = 7
MIN_FREE_MEMORY = 8 << 30
# Many nodes on one machine, each with a raised CPU weight, would starve the tests' clients.
NO_PRIORITY = {"RUNG_PRIORITY": "off"}
# A node with containers changes the firewall.
PRIVATE_NETWORK = ["unshare", "--net", "sh", "-c", 'ip link set lo up; exec "$@"', "sh"]
# Both need cargo's lock on the target directory. They get only CPU time that no test wants.
LINTS = Job(
    "lints and doc tests",
    ["chrt", "--idle", "0", "sh", "-c", "scripts/ci/lint.sh && cargo test --workspace --doc --quiet"],
    tier="ci",
)


def skipped_tests(output: str) -> dict[str, str]:
    return dict(re.findall(r"^SKIPPED (.*?): (.*)", output, re.MULTILINE))


def count_passed(output: str) -> int:
    """Rust's test harness counts a test that reported a skip as passed."""
    counts = re.findall(r"^test result: \w+\. (\d+) passed", output, re.MULTILINE)
    return sum(map(int, counts)) - len(skipped_tests(output))


class Run:
    """A job that has started, in a process group of its own."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.started = time.monotonic()
        self.seconds = self.cpu_seconds = 0.0
        self.log = LOGS / (re.sub(r"\W+", "-", job.name) + ".log")
        network = PRIVATE_NETWORK if "containers" in job.needs and os.geteuid() == 0 else []
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, ROOT / "scripts/ci/subreaper.py", *network, *job.command],
                cwd=job.folder,
                env={"RUNG_TEST_LOGS": str(self.log.with_suffix(""))} | os.environ | job.environment,
                stdout=log,
                stderr=log,
                # Not a new session: the kernel would give it a CPU share of its own.
                process_group=0,
            )

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def kill(self) -> None:
        # The subreaper also kills the daemons that have left the process group.
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(KILL_TIMEOUT_SECONDS)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    @property
    def result(self) -> str:
        if self.process.returncode:
            return "FAILED"
        output = self.output()
        has_omitted = re.search(r"^SKIPPED |\.\.\. ignored", output, re.MULTILINE)
        return "not run" if has_omitted and count_passed(output) == 0 else "ok"

    def has_finished(self, timeout: float) -> bool:
        self.seconds = time.monotonic() - self.started
        pid, status, usage = os.wait4(self.process.pid, os.WNOHANG)
        if pid:
            self.process.returncode = os.waitstatus_to_exitcode(status)
            self.cpu_seconds = usage.ru_utime + usage.ru_stime
        elif self.seconds > timeout:
            self.kill()
            with self.log.open("a") as log:
                log.write(f"\nkilled after {timeout} s\n")
        return self.process.returncode is not None


class CpuMeter:
    """The share of the CPUs that is in use, not counting one background process group."""

    def __init__(self, background: int | None) -> None:
        self.background = background
        self.last = self.ticks()
        self.share = 0.0

    def ticks(self) -> tuple[int, int]:
        free = total = 0
        for line in Path("/proc/stat").read_text().splitlines():
            name, *fields = line.split()
            if re.fullmatch(r"cpu\d+", name) and int(name[3:]) in CPUS:
                free += int(fields[3]) + int(fields[4])  # idle, iowait
                total += sum(map(int, fields[:8]))
        # `Path.glob` raises if a process exits during the search.
        for pid in filter(str.isdigit, os.listdir("/proc")) if self.background else []:
            with contextlib.suppress(OSError):
                fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
                if fields and int(fields[2]) == self.background:
                    free += sum(map(int, fields[11:15]))  # its own time and its children's
        return free, total

    def sample(self) -> float:
        free, total = self.ticks()
        share = 1 - (free - self.last[0]) / max(total - self.last[1], 1)
        self.last = free, total
        # Rises at once and decays slowly, so that a pause between two bursts starts nothing.
        share = min(max(share, 0), 1)
        self.share = max(share, (share + self.share) / 2)
        return self.share


@contextlib.contextmanager
def cluster_environment() -> Iterator[dict[str, str]]:
    """Puts the nodes' data in memory if there is enough, except in a long run.

    Tests kill processes, not machines, so this loses nothing. On a shared disk, each node that
    starts and preallocates its log delays the syncs of all other clusters.
    """
    memory = Path("/dev/shm")
    available = re.findall(r"MemAvailable: +(\d+)", Path("/proc/meminfo").read_text())
    if (
        IS_LONG
        or not os.access(memory, os.W_OK)
        or os.statvfs(memory).f_flag & os.ST_NOEXEC
        or min(shutil.disk_usage(memory).free, int(available[0]) << 10) < MIN_FREE_MEMORY
    ):
        yield {"RUNG_BIN": str(ROOT / "target/debug")}
        return
    with tempfile.TemporaryDirectory(prefix="rung-", dir=memory, ignore_cleanup_errors=True) as top:
        # Apps and PostgreSQL run as other users.
        os.chmod(top, 0o755)
        # Clusters hard-link these. Without symbols, the examples are smaller to deploy.
        for name in ("rungd", "ctl"):
            shutil.copy(ROOT / "target/debug" / name, top)
        for name in ("hello", "photos"):
            subprocess.check_call(["strip", "-o", f"{top}/{name}", ROOT / "target/debug" / name])
        yield {"TMPDIR": top, "RUNG_BIN": top}
        # A failed journey leaves the logs of its nodes here.
        for log in Path(top).glob("rung-journey-*/*.log"):
            shutil.copy(log, LOGS / f"journey-{log.name}")


def rotated(jobs: list[Job], commits: int) -> list[Job]:
    """The jobs in an order that mixes their modules, from a start that advances with the commits."""
    jobs = sorted(jobs, key=lambda job: zlib.crc32(job.name.encode()))
    start = commits * SLICE_STEP % max(len(jobs), 1)
    return jobs[start:] + jobs[:start]


def count_commits() -> int:
    """Zero outside a Git repository."""
    command = ["git", "rev-list", "--count", "HEAD"]
    return int(subprocess.run(command, cwd=ROOT, capture_output=True, check=False).stdout or 0)


def run_all(
    waiting: list[Job], optional: list[Job], background: Job | None, fixed_jobs: int | None, cutoff: float = math.inf
) -> list[Run]:
    """Runs all of `waiting`, then those of `optional` that can start within `SLICE_SECONDS` and before `cutoff`."""
    running = [Run(background)] if background else []
    deadline = budget = math.inf
    meter = CpuMeter(running[0].process.pid if running else None)
    finished: list[Run] = []
    try:
        while waiting or optional or running:
            if optional and not waiting:
                waiting, optional, budget, deadline = optional, [], SLICE_SECONDS, cutoff
            if time.monotonic() > deadline:
                waiting = []
            count = sum(run.job is not background for run in running)
            share = meter.sample()
            if any("exclusive" in job.needs for job in waiting[:1] + [run.job for run in running]):
                room = int(count == 0)
            elif fixed_jobs:
                room = fixed_jobs - count
            else:
                spare_cpus = (MAX_CPU_SHARE - share) * len(CPUS)
                room = min(int(spare_cpus / 2) + 1, MAX_JOBS - count) if spare_cpus > 0 else 0
                room = max(room, 1 - count)
            if room > 0:
                deadline = min(deadline, time.monotonic() + budget)
            running += [Run(job) for job in waiting[:room]]
            del waiting[:room]
            time.sleep(SAMPLE_SECONDS)
            for run in list(running):
                # The background job may get no CPU time until all others have finished.
                if run.has_finished(JOB_TIMEOUT_SECONDS * (8 if run.job is background else 1)):
                    running.remove(run)
                    finished.append(run)
                    print(f"{run.result:7} {run.seconds:6.1f} s {run.cpu_seconds:6.1f} CPU s  {run.job.name}", flush=True)
    finally:
        for run in running:
            run.kill()
    return finished


def summarize(runs: list[Run], omitted: int) -> bool:
    """Prints failures and totals, the essentials last because CI logs may be cut at the top."""
    failed = [run for run in runs if run.process.returncode]
    for run in failed:
        print(f"\n== {run.job.name} ({run.log})", *run.output().splitlines()[-150:], sep="\n")
    for run in failed:
        panics = re.findall(r"^thread .* panicked at .*(?:\n.*){0,8}", run.output(), re.MULTILINE)
        print(f"\n== FAILED: {run.job.name}", *(panic[:1500] for panic in panics[:3]), sep="\n")
    output = "\n".join(run.output() for run in runs)
    ignored = re.findall(r"^test (\S+) \.\.\. ignored(.*)", output, re.MULTILINE)
    skips = skipped_tests(output)
    print()
    for name, reason in ignored:
        print(f"not part of this run: {name}{reason}")
    for name, reason in sorted(skips.items()):
        print(f"skipped: {name}: {reason}")
    if omitted:
        print(f"{omitted} jobs are in other tiers or slices; see docs/how-to/run-the-tests.md")
    print(f"CPU time of all jobs: {sum(run.cpu_seconds for run in runs):.0f} s")
    print(f"Rust tests: {count_passed(output)} passed; {len(skips)} skipped")
    results = [run.result for run in runs]
    omitted += results.count("not run")
    print(f"jobs: {results.count('ok')} passed, {len(failed)} failed, {omitted} skipped")
    return not failed


def prepare(jobs: list[Job]) -> None:
    """Builds the jobs' programs while the missing tools are installed."""
    log = ROOT / "target/install.log"
    command = ["scripts/ci/install-test-tools.sh"]
    with log.open("wb") as file, subprocess.Popen(command, cwd=ROOT, stdout=file, stderr=file) as installer:
        programs.build(jobs)
    if installer.returncode:
        sys.exit(log.read_text(errors="replace"))


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/test.sh", description=__doc__)
    parser.add_argument("mode", choices=MODES)
    parser.add_argument("selections", nargs="*", help="subjects, or regular expressions for job names")
    parser.add_argument("--list", action="store_true", help="print the jobs instead of running them")
    options = parser.parse_intermixed_args()
    known = [*find_jobs(IS_LONG), LINTS]
    jobs = select(known, options.mode, options.selections)
    if options.list:
        print(*(f"{job.tier:8}{job.name}" for job in sorted(jobs, key=lambda job: job.name)), sep="\n")
        return 0
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    LOGS.mkdir(parents=True, exist_ok=True)
    started, seed = time.monotonic(), f"RUNG_TEST_SEED={os.environ['RUNG_TEST_SEED']}"
    print("== build, and install missing tools", flush=True)
    prepare(jobs)
    optional = rotated([job for job in jobs if options.mode == "ci" and job.tier == "slice"], count_commits())
    required = [job for job in jobs if job not in optional and job is not LINTS]
    fixed_jobs = int(os.environ.get("RUNG_TEST_JOBS", "0")) or None
    clusters = [job for job in jobs if job.subject]
    with contextlib.ExitStack() as stack:
        environment = stack.enter_context(cluster_environment()) if clusters else {}
        for job in clusters:
            job.environment |= environment | ({} if "priority" in job.needs else NO_PRIORITY)
        print(f"\n== tests, with {seed} (after {time.monotonic() - started:.0f} s)", flush=True)
        cutoff = started + SLICE_CUTOFF_SECONDS
        runs = run_all(required, optional, LINTS if LINTS in jobs else None, fixed_jobs, cutoff)
        passed = summarize(runs, len(known) - len(runs))
    print(f"\n{'Passed' if passed else 'FAILED'} after {time.monotonic() - started:.0f} s, with {seed}")
    return 0 if passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except JobError as error:
        sys.exit(f"test: {error}")
    except subprocess.CalledProcessError as error:
        sys.exit(f"test: {error.cmd[0]} exited with status {error.returncode}")
