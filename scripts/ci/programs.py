"""Builds the programs that a selection of test jobs needs, and no others."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

from jobs import CLUSTER_TARGET, ROOT, Job, JobError, cluster_jobs

CLUSTER_PROGRAMS = ["rungd", "ctl", "hello", "photos"]


def cargo_commands(jobs: list[Job]) -> Iterator[list[str]]:
    targets = sorted({job.target for job in jobs if job.target})
    programs = [f"--bin={name}" for name in CLUSTER_PROGRAMS if any(job.subject for job in jobs)]
    programs += [f"--test={it.name}" for it in targets if it.kind == "test"]
    if programs:
        yield ["build", "--workspace", *programs]
    if binaries := [f"--bin={it.name}" for it in targets if it.kind == "bin"]:
        yield ["test", "--no-run", "--workspace", *binaries]
    if libraries := [f"--package={it.package}" for it in targets if it.kind == "lib"]:
        yield ["test", "--no-run", "--lib", *libraries]


def check_cluster_tests(program: str) -> None:
    """The jobs come from source text, so a test in a macro or an inline module would never run."""
    listing = subprocess.check_output([program, "--list", "--format=terse"], text=True)
    compiled = {f"cluster {line.removesuffix(': test')}" for line in listing.splitlines()}
    if different := compiled ^ {job.name for job in cluster_jobs()}:
        raise JobError(
            f"the declared and the compiled cluster tests differ in {sorted(different)}; "
            "each must be a top-level function in a file that its mod.rs lists"
        )


def build(jobs: list[Job]) -> None:
    """Also completes the command of each Rust job."""
    built: dict[Path, str] = {}
    for arguments in cargo_commands(jobs):
        command = ["scripts/ci/build.sh", *arguments, "--message-format=json-render-diagnostics"]
        for artifact in map(json.loads, subprocess.check_output(command, cwd=ROOT).splitlines()):
            if artifact.get("executable") and artifact["profile"]["test"]:
                built[Path(artifact["target"]["src_path"])] = artifact["executable"]
    if CLUSTER_TARGET.source in built:
        check_cluster_tests(built[CLUSTER_TARGET.source])
    for job in jobs:
        if job.target:
            job.command.insert(0, built[job.target.source])
