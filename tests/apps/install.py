"""Installs and builds apps without Rung. The results are cached in target/test-clients/apps."""

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from harness import ROOT, require

CACHE = ROOT / "target/test-clients/apps"
SOURCES = Path(__file__).with_name("sources")
# Rung gets these files, so that it installs the same versions.
LOCK_FILES = ("package-lock.json", "requirements.txt", "Gemfile.lock")
NPM_INSTALL = "npm install --no-audit --no-fund --include=dev"
PRODUCTION = {
    "NODE_ENV": "production",
    "RAILS_ENV": "production",
    "APP_KEY": "only-for-tests-!" * 2,
    **dict.fromkeys(("SECRET_KEY", "SECRET_KEY_BASE", "SESSION_SECRET"), "only for tests " * 5),
}


def run(script, folder, variables=None):
    result = subprocess.run(
        ["sh", "-ec", script], cwd=folder, env=variables, capture_output=True, text=True, timeout=1800, check=False
    )
    assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"


@contextlib.contextmanager
def lock(name):
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def environment(app):
    folder = CACHE / app.name
    return os.environ | PRODUCTION | {"PATH": f"{folder}/venv/bin:node_modules/.bin:{os.environ['PATH']}"}


def source_files(app):
    top = SOURCES / app.name
    return sorted(it for it in top.rglob("*") if it.is_file() and "__pycache__" not in it.parts)


def write_source(app, edition, folder):
    for file in source_files(app):
        target = folder / file.relative_to(SOURCES / app.name)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(file.read_text().replace("edition-1", f"edition-{edition}"))
        shutil.copymode(file, target)
    for name in LOCK_FILES:
        with contextlib.suppress(FileNotFoundError, shutil.SameFileError):
            shutil.copy(CACHE / app.name / "1" / name, folder)


def debian_packages(*packages):
    with lock("debian"):
        if os.geteuid() == 0 and shutil.which("apt-get"):
            names = " ".join(packages)
            install = f"DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends {names}"
            run(f"dpkg -s {names} || {{ apt-get update; {install}; }}", CACHE)
        require(*packages)


def chromium():
    """The headless shell needs half the CPU time of the whole browser."""
    name = "chromium-headless-shell"
    if not shutil.which(name):
        debian_packages(name, "fonts-dejavu-core")
    return shutil.which(name)


def playwright():
    """Returns the folder of the module."""
    with lock("playwright"):
        if not (CACHE / "playwright/package-lock.json").exists():
            run(f"{NPM_INSTALL} --prefix playwright playwright-core@1.56.1", CACHE)
    return CACHE / "playwright/node_modules"


def build(app):
    """Builds both editions. The caller holds the app's lock."""
    if app.debian_packages:
        debian_packages(*app.debian_packages)
    folder = CACHE / app.name
    first, second = folder / "1", folder / "2"
    inputs = [app.build, *((str(it), it.read_text()) for it in source_files(app))]
    marker = folder / hashlib.sha256(repr(inputs).encode()).hexdigest()
    if marker.exists():
        return
    shutil.rmtree(folder, ignore_errors=True)
    write_source(app, 1, first)
    second.mkdir()
    if (first / "package.json").exists():
        run(f"{NPM_INSTALL}; cp -al node_modules ../2", first)
    if (first / "requirements.txt").exists():
        run("/usr/bin/python3 -m venv ../venv; ../venv/bin/pip install --no-compile -r requirements.txt", first)
        run("../venv/bin/pip freeze >requirements.txt", first)
    if (first / "Gemfile").exists():
        run("bundle install --local", first)
    write_source(app, 2, second)
    for edition in (first, second):
        run(app.build, edition, environment(app))
    marker.touch()
