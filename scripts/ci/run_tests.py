"""Runs the test programs that cargo built, as many at once as the CPUs allow.

Most tests of Rung wait for timeouts and elections, and some compute. `cargo test` runs one
program after the other with a fixed number of threads, which leaves the CPUs idle most of the
time. This runner starts another job whenever CPU time is free, so a slow machine automatically
runs fewer at once. scripts/test.sh calls it.
"""

import argparse
import contextlib
import json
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
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LOGS = ROOT / "target/test-logs"
IS_LONG = os.environ.get("RUNG_TEST_LONG") == "1"
JOB_TIMEOUT_SECONDS = 3600 if IS_LONG else 900
CPUS = os.sched_getaffinity(0)
# A cluster needs little CPU time until its load begins, so the measurement alone admits too many.
MAX_JOBS = 2 * len(CPUS)
# Above this share of the CPUs, no job starts. The rest absorbs the bursts of running jobs.
MAX_CPU_SHARE = 0.65
SAMPLE_SECONDS = 0.5
# Only the order depends on this: these jobs take longest, so they start first.
SLOWEST = re.compile(
    r"actors::|test copies|test db|upgrades::|wagtail|autoscaling|was_paused|under_load|cluster shard|runs::failover"
    r"|storage_faults::|containers compose"
)
# These jobs saturate the CPUs on purpose or count heartbeats, so nothing runs beside them.
EXCLUSIVE = re.compile(
    r"journey|shard test simulation|busy_processes|no_request_fails_when_a_process"
    r"|only_the_messages"
)
# The cluster tests of the default tier: a failover of every store.
FAILOVERS = re.compile(
    r"db_attack::no_acknowledged_row|db_postgres::a_database_on_postgresql|queues::no_confirmed_job"
    r"|durable_redis::|files_attack::|caches::losing_a_node"
)
# These suites spend minutes in PostgreSQL, RabbitMQ or package managers. Every CI run has them.
LARGE_SUITES = re.compile(r" test (copies|db|amqp)$|rung_bundle scripts")
# Every CI run checks these promises to users, before its slice of the other cluster tests.
PROMISES = re.compile(
    r"quick start|how-to|containers (compose|network)|released_data::|upgrades::the_latest_release_|db_reads::"
    r"|actor_tree::|backlog libraries"
)
# These need tools that only `long` installs, or take longer than the whole slice.
ONLY_LONG = re.compile(
    r"mediawiki::|pretix::|unleash::|db_upgrade::|redis_jobs::|django_rails_and_laravel|capacity::"
    r"|differential (?!short|routing)|data_of_the_released_versions|fuzz corpus|engine move faults|containers forms"
)
MOVE_FAULTS = ["migrate", "kill-copy", "kill-indexes", "kill-verify", "kill-catch-up", "kill-switch"]
# These get a network namespace, because a node with containers changes the firewall.
HAS_CONTAINERS = re.compile(r"cluster images::|a_volume_in_an_image|web test processes")
# These ignored tests are measurements or child processes. The others belong to `long`.
NOT_TESTS = ["five_hundred_nodes_converge", "measure_starts_and_restarts", "child_that_writes"]
WITH_LONG_TESTS = ["--include-ignored", *(f"--skip={name}" for name in NOT_TESTS)]
# No job of the slice starts later than this after the first one.
SLICE_SECONDS = int(os.environ.get("RUNG_SLICE_SECONDS", "180"))
# How far the slice advances with each commit. A slow machine runs about this many jobs.
SLICE_STEP = 7
MIN_FREE_MEMORY = 8 << 30
# Many nodes on one machine, each with a raised CPU weight, would starve the tests' clients.
NO_PRIORITY = {"RUNG_PRIORITY": "off"}


@dataclass
class Job:
    name: str
    command: list[str]
    folder: Path = ROOT
    environment: dict[str, str] = field(default_factory=dict)

    @property
    def log(self) -> Path:
        return LOGS / (re.sub(r"\W+", "-", self.name) + ".log")

    @property
    def is_exclusive(self) -> bool:
        return bool(EXCLUSIVE.search(self.name))

    @property
    def tier(self) -> str:
        """The first tier that runs it. `long` also runs the jobs of `default` and `ci`."""
        if self.name.startswith("cluster citus"):
            return "citus"
        if ONLY_LONG.search(self.name):
            return "long"
        if LARGE_SUITES.search(self.name):
            return "ci"
        has_nodes = self.name.startswith("cluster ")
        return "ci" if has_nodes and not FAILOVERS.search(self.name) else "default"

    @property
    def is_in_slice(self) -> bool:
        return not PROMISES.search(self.name) and not LARGE_SUITES.search(self.name)

    def output(self) -> str:
        return self.log.read_text(errors="replace")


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
        self.seconds = 0.0
        with job.log.open("wb") as log:
            self.process = subprocess.Popen(
                job.command,
                cwd=job.folder,
                env={"RUNG_TEST_LOGS": str(job.log.with_suffix(""))} | os.environ | job.environment,
                stdout=log,
                stderr=log,
                # Not a new session: the kernel would give it a CPU share of its own.
                process_group=0,
            )

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    @property
    def result(self) -> str:
        if self.process.returncode:
            return "FAILED"
        output = self.job.output()
        has_omitted = re.search(r"^SKIPPED |\.\.\. ignored", output, re.MULTILINE)
        return "not run" if has_omitted and count_passed(output) == 0 else "ok"

    def has_finished(self, timeout: float) -> bool:
        self.seconds = time.monotonic() - self.started
        if self.process.poll() is None and self.seconds > timeout:
            self.kill()
            with self.job.log.open("a") as log:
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
        yield {}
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


def cluster_jobs(program: str, folder: Path, environment: dict[str, str]) -> list[Job]:
    """One job for each test."""
    jobs = []
    for line in subprocess.check_output([program, "--list", "--format=terse"], text=True).splitlines():
        name = line.removesuffix(": test")
        variables = environment | ({} if name.startswith("core_threads::") else NO_PRIORITY)
        command = [program, "--include-ignored", "--exact", name]
        jobs.append(Job(f"cluster {name}", command, folder, variables))
    return jobs


def differential_jobs(python: str, environment: dict[str, str]) -> list[Job]:
    """A short comparison with plain PostgreSQL, and a long one for each mode."""
    command = [python, "tests/differential/main.py"]
    variables = environment | {"PYTHONPATH": "scripts/bench"}
    short = [*command, "pooled-transactions", "--statements", "1500"]
    jobs = [Job("cluster differential short", short, ROOT, variables)]
    routing = [python, "tests/differential/routing.py"]
    jobs.append(Job("cluster differential routing", routing, ROOT, variables))
    routed = ("replicas", "pooled-replicas", "transactions", "pooled-transactions")
    for mode in ("pooled", *routed, "sharded"):
        name = "cluster citus differential" if mode == "sharded" else f"cluster differential {mode}"
        jobs.append(Job(name, [*command, mode], ROOT, variables))
    return jobs


def container_jobs(python: str, environment: dict[str, str]) -> list[Job]:
    variables = environment | {"PYTHONPATH": str(ROOT / "scripts/bench")}
    return [
        Job(f"cluster containers {part}", [python, "tests/containers/main.py", part], ROOT, variables)
        for part in ("compose", "forms", "hosts", "network", "podman", "upgrade")
    ]


def find_jobs(artifacts: Path, environment: dict[str, str]) -> list[Job]:
    clusters: list[Job] = []
    units: list[Job] = []
    for line in artifacts.read_text().splitlines():
        artifact = json.loads(line)
        program = artifact.get("executable")
        if not program or not artifact["profile"]["test"]:
            continue
        folder, target = Path(artifact["manifest_path"]).parent, artifact["target"]
        if (folder, target["name"]) == (ROOT / "tests", "cluster"):
            clusters += cluster_jobs(program, folder, environment)
        else:
            name = f"{folder.relative_to(ROOT)} {target['kind'][0]} {target['name']}"
            command = [program, *(WITH_LONG_TESTS if IS_LONG else [])]
            if target["name"] == "rung_bundle":
                units.append(Job(f"{name} scripts", [*command, "::scripts::"], folder))
                command.append("--skip=::scripts::")
            units.append(Job(name, command, folder))
    if not clusters or not units:
        sys.exit(f"{artifacts} lists no test programs; run scripts/test.sh")
    python = str(ROOT / "target/test-clients/python/bin/python")
    journey = ["scripts/journey.sh", "--short", "--page", "target/journey.html"]
    with_binaries = {"RUNG_BIN": "target/debug"} | environment | NO_PRIORITY
    isolation = [str(ROOT / "target/test-clients/python/bin/python")]
    isolation += ["scripts/bench/bench-isolation.py"]
    isolation += ["--downloads", "150", "--websockets", "100", "--requests", "10"]
    move, with_harness = [python, "tests/engine_move.py"], with_binaries | {"PYTHONPATH": "scripts/bench"}
    others = [
        Job("cluster journey", journey, ROOT, with_binaries),
        Job("documentation", [python, "tests/documentation.py"]),
        Job("layers", [python, "tests/layers.py"]),
        Job("test runner", [python, "tests/runner.py"]),
        Job("fuzz corpus", ["scripts/ci/fuzz.sh", "replay"]),
        Job("cluster quick start", [python, "tests/quick_start.py"], ROOT, with_binaries),
        Job("cluster how-to", [python, "tests/how_to.py"], ROOT, with_binaries),
        Job("cluster backlog libraries", [python, "tests/backlogs/main.py", "Libraries"], ROOT, with_binaries),
        Job("cluster backlog sources", [python, "tests/backlogs/main.py", "Sources"], ROOT, with_binaries),
        Job("cluster isolation", isolation, ROOT, with_binaries),
        Job("cluster engine move", [*move, "cancel", "kill-pause"], ROOT, with_harness),
        Job("cluster engine move faults in the pause", [python, "tests/engine_move_rollback.py"], ROOT, with_harness),
        Job("cluster engine move faults", [*move, "--mib", "64", *MOVE_FAULTS], ROOT, with_harness),
        Job("notes-python", [python, "-m", "unittest"], ROOT / "examples/notes-python"),
        *differential_jobs(python, with_binaries),
        *container_jobs(python, with_binaries),
    ]
    # Programs that compute are spread evenly between the clusters, which mostly wait.
    units.sort(key=lambda job: job.name)
    groups = (others, clusters, units)
    places = {job.name: index / len(jobs) for jobs in groups for index, job in enumerate(jobs)}
    jobs = others + clusters + units
    for job in jobs:
        if HAS_CONTAINERS.search(job.name) and os.geteuid() == 0:
            job.command = ["unshare", "--net", "sh", "-c", 'ip link set lo up; exec "$@"', "sh", *job.command]
    jobs.sort(key=lambda job: (not job.is_exclusive, not SLOWEST.search(job.name), places[job.name]))
    return jobs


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
    waiting: list[Job], optional: list[Job], background: Job | None, fixed_jobs: int | None
) -> list[Run]:
    """Runs all of `waiting`, and then those of `optional` that can start within `SLICE_SECONDS`."""
    running = [Run(background)] if background else []
    deadline = math.inf
    meter = CpuMeter(running[0].process.pid if running else None)
    finished: list[Run] = []
    try:
        while waiting or optional or running:
            if optional and not waiting:
                waiting, optional, deadline = optional, [], time.monotonic() + SLICE_SECONDS
            if time.monotonic() > deadline:
                waiting = []
            count = sum(run.job is not background for run in running)
            share = meter.sample()
            if any(job.is_exclusive for job in waiting[:1] + [run.job for run in running]):
                room = int(count == 0)
            elif fixed_jobs:
                room = fixed_jobs - count
            else:
                spare_cpus = (MAX_CPU_SHARE - share) * len(CPUS)
                room = min(int(spare_cpus / 2) + 1, MAX_JOBS - count) if spare_cpus > 0 else 0
                room = max(room, 1 - count)
            running += [Run(job) for job in waiting[:room]]
            del waiting[:room]
            time.sleep(SAMPLE_SECONDS)
            for run in list(running):
                # The background job may get no CPU time until all others have finished.
                if run.has_finished(JOB_TIMEOUT_SECONDS * (8 if run.job is background else 1)):
                    running.remove(run)
                    finished.append(run)
                    print(f"{run.result:7} {run.seconds:6.1f} s  {run.job.name}", flush=True)
    finally:
        for run in running:
            run.kill()
    return finished


def summarize(runs: list[Run], omitted: int) -> bool:
    """Prints failures and totals, the essentials last because CI logs may be cut at the top."""
    failed = [run.job for run in runs if run.process.returncode]
    for job in failed:
        print(f"\n== {job.name} ({job.log})", *job.output().splitlines()[-150:], sep="\n")
    for job in failed:
        panics = re.findall(r"^thread .* panicked at .*(?:\n.*){0,8}", job.output(), re.MULTILINE)
        print(f"\n== FAILED: {job.name}", *(panic[:1500] for panic in panics[:3]), sep="\n")
    output = "\n".join(run.job.output() for run in runs)
    ignored = re.findall(r"^test (\S+) \.\.\. ignored(.*)", output, re.MULTILINE)
    skips = skipped_tests(output)
    print()
    for name, reason in ignored:
        print(f"not part of this run: {name}{reason}")
    for name, reason in sorted(skips.items()):
        print(f"skipped: {name}: {reason}")
    if omitted:
        print(f"{omitted} jobs are in other tiers or slices; see docs/how-to/run-the-tests.md")
    print(f"Rust tests: {count_passed(output)} passed; {len(skips)} skipped")
    results = [run.result for run in runs]
    omitted += results.count("not run")
    print(f"jobs: {results.count('ok')} passed, {len(failed)} failed, {omitted} skipped")
    return not failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("artifacts", type=Path, help="the JSON messages of cargo build")
    parser.add_argument("tier", choices=["default", "ci", "clusters", "long", "citus"])
    parser.add_argument("only", nargs="?", default="", help="a regular expression for job names")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    LOGS.mkdir(exist_ok=True)
    # Both need cargo's lock on the target directory. They get only CPU time that no test wants.
    script = "scripts/ci/lint.sh && cargo test --workspace --doc --quiet"
    lints = Job("lints and doc tests", ["chrt", "--idle", "0", "sh", "-c", script])
    has_lints = options.tier in ("ci", "long") and re.search(options.only, lints.name)
    fixed_jobs = int(os.environ.get("RUNG_TEST_JOBS", "0")) or None
    wider = {"clusters": ["default", "ci"], "long": ["default", "ci", "long"]}
    with cluster_environment() as environment:
        known = find_jobs(options.artifacts, environment)
        jobs = [job for job in known if job.tier in wider.get(options.tier, [options.tier])]
        jobs = [job for job in jobs if re.search(options.only, job.name)]
        if options.tier == "clusters":
            jobs = [job for job in jobs if job.name.startswith("cluster ")]
        if not jobs and not has_lints:
            sys.exit(f"test: no job matches {options.only!r}")
        optional = []
        if options.tier == "ci":
            optional = rotated([it for it in jobs if it.is_in_slice], count_commits())
            jobs = [job for job in jobs if job not in optional]
        runs = run_all(jobs, optional, lints if has_lints else None, fixed_jobs)
        omitted = len(known) - sum(run.job is not lints for run in runs)
        return 0 if summarize(runs, omitted) else 1


if __name__ == "__main__":
    sys.exit(main())
