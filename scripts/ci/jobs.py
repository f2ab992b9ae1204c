"""Finds the test jobs, without a build, from the `test:` comments in their source files.

docs/how-to/run-the-tests.md describes these comments.
"""

import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
CLUSTER_TESTS = ROOT / "tests/tests/cluster"
SUBJECTS = sorted(path.parent.name for path in CLUSTER_TESTS.glob("*/mod.rs"))
PYTHON = ROOT / "target/test-clients/python/bin/python"
TIERS = ["default", "ci", "slice", "long", "citus"]
NEEDS = ["exclusive", "slow", "containers", "priority"]
# The tiers that each argument of scripts/test.sh runs.
MODES = {
    "default": ["default"],
    "ci": ["default", "ci", "slice"],
    "clusters": ["default", "ci", "slice"],
    "long": ["default", "ci", "slice", "long"],
    "citus": ["citus"],
}
RUST_FUNCTION = r"(?:\s*#\[.*\n)*\s*(?:async )?fn (\w+)"


class JobError(Exception):
    """A declaration or a selection of tests is invalid."""


class Target(NamedTuple):
    """A Rust test program. Its kind is `lib`, `bin` or `test`."""

    package: str
    kind: str
    name: str
    source: Path


CLUSTER_TARGET = Target("rung-tests", "test", "cluster", CLUSTER_TESTS / "main.rs")


class Declaration(NamedTuple):
    tier: str = "default"
    needs: tuple[str, ...] = ()
    words: tuple[str, ...] = ()


@dataclass
class Job:
    name: str
    # With a target, the runner prepends the program that it has built.
    command: list[str]
    folder: Path = ROOT
    tier: str = "default"
    needs: tuple[str, ...] = ()
    target: Target | None = None
    environment: dict[str, str] = field(default_factory=dict)

    @property
    def subject(self) -> str | None:
        """Only tests that start a cluster have one."""
        match = re.match(r"cluster (\w+)::", self.name)
        return match[1] if match else None


def declarations(text: str, file: Path) -> Iterator[Declaration]:
    for line in re.findall(r"^(?://|#) test: (.*)", text, re.MULTILINE):
        head, _, words = line.partition(";")
        tier, *needs = (word.strip() for word in head.split(","))
        if tier not in TIERS or not set(needs) <= set(NEEDS):
            raise JobError(f"{file}: `test: {line}` must name one of {TIERS}, then any of {NEEDS}")
        yield Declaration(tier, tuple(needs), tuple(shlex.split(words)))


def cluster_jobs(top: Path = CLUSTER_TESTS) -> Iterator[Job]:
    """One job for each test function."""
    for file in sorted(top.rglob("*.rs")):
        module = "::".join(file.relative_to(top).with_suffix("").parts).removesuffix("::mod")
        pattern = r"^(.*)\n#\[(?:tokio::)?test\b.*\n" + RUST_FUNCTION
        for comment, function in re.findall(pattern, file.read_text(), re.MULTILINE):
            declared = next(declarations(comment, file), None)
            if not declared:
                raise JobError(f"{file}: {function} has no tier; write `// test: slice` above its #[test]")
            name = f"{module}::{function}"
            command = ["--include-ignored", "--exact", name]
            yield Job(f"cluster {name}", command, ROOT / "tests", declared.tier, declared.needs, CLUSTER_TARGET)


def script_jobs() -> Iterator[Job]:
    """One job for each declaration in a Python or shell script."""
    files = [file for top in ("tests", "scripts") for depth in ("*", "*/*") for file in (ROOT / top).glob(depth)]
    for file in sorted(file for file in files if file.suffix in (".py", ".sh")):
        program = [str(PYTHON), str(file)] if file.suffix == ".py" else [str(file)]
        for tier, needs, words in declarations(file.read_text(), file):
            if not words:
                raise JobError(f"{file}: a job has no name; write `# test: {tier}; SUBJECT::NAME`")
            name = f"cluster {words[0]}" if "::" in words[0] else words[0]
            job = Job(name, [*program, *words[1:]], ROOT, tier, needs)
            if job.subject:
                job.environment["PYTHONPATH"] = str(ROOT / "scripts/bench")
            yield job
    yield Job("notes-python", [str(PYTHON), "-m", "unittest"], ROOT / "examples/notes-python")


def long_arguments(target: Target) -> list[str]:
    """Includes the tests that are ignored as "long". Others are measurements or child processes."""
    source = "\n".join(file.read_text() for file in target.source.parent.rglob("*.rs"))
    others = re.findall(r'#\[ignore = "(?!long")' + r".*\n" + RUST_FUNCTION, source)
    return ["--include-ignored", *(f"--skip={name}" for name in others)]


def program_jobs(target: Target, folder: Path, is_long: bool) -> Iterator[Job]:
    """One job for each declaration with a filter, and one for the program's other tests."""
    name = f"{folder.relative_to(ROOT)} {target.kind} {target.name}"
    command = long_arguments(target) if is_long else []
    rest, skips = Declaration(), []
    for part in declarations(target.source.read_text(), target.source):
        if part.words:
            skips += [f"--skip={word}" for word in part.words]
            yield Job(" ".join([name, *part.words]), [*command, *part.words], folder, part.tier, part.needs, target)
        else:
            rest = part
    yield Job(name, command + skips, folder, rest.tier, rest.needs, target)


def crate_jobs(is_long: bool) -> Iterator[Job]:
    command = ["cargo", "metadata", "--no-deps", "--format-version", "1"]
    for package in json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]:
        for it in package["targets"]:
            if it["test"]:
                target = Target(package["name"], it["kind"][0], it["name"], Path(it["src_path"]))
                yield from program_jobs(target, Path(package["manifest_path"]).parent, is_long)


def find_jobs(is_long: bool) -> list[Job]:
    """All jobs, in the order in which they start."""
    groups = [list(script_jobs()), list(cluster_jobs()), sorted(crate_jobs(is_long), key=lambda job: job.name)]
    # Programs that compute are spread evenly between the clusters, which mostly wait.
    places = {job.name: index / len(group) for group in groups for index, job in enumerate(group)}
    jobs = [job for group in groups for job in group]
    return sorted(jobs, key=lambda job: ("exclusive" not in job.needs, "slow" not in job.needs, places[job.name]))


def select(jobs: list[Job], mode: str, selections: list[str]) -> list[Job]:
    """The jobs of a mode that any selection matches. Each is a subject or a regular expression."""
    eligible = [job for job in jobs if job.tier in MODES[mode] and (job.subject or mode != "clusters")]
    names: set[str] = set()
    for selection in selections or [""]:
        try:
            pattern = re.compile(f"^cluster {selection}::" if selection in SUBJECTS else selection)
        except re.error as error:
            raise JobError(f"{selection!r} is not a regular expression: {error}") from error
        matches = {job.name for job in eligible if pattern.search(job.name)}
        if not matches:
            tiers = ", ".join(sorted({job.tier for job in jobs if pattern.search(job.name)}))
            hint = f"its jobs are in the tiers: {tiers}" if tiers else f"the subjects are {', '.join(SUBJECTS)}"
            raise JobError(f"no job of `{mode}` matches {selection!r}; {hint}")
        names |= matches
    return [job for job in eligible if job.name in names]
