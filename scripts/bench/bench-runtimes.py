#!/usr/bin/env python3
"""Times the first and second deploy of two apps that download both Python and Node.js.

    scripts/bench.sh runtimes [--binaries DIR] [--nodes N]

It needs conda-forge and PyPI, and a machine that has none of the versions below.
"""

import argparse
import time
from pathlib import Path

from harness import BIN, Cluster, cluster

VERSIONS = {"shop": ("3.12", "22"), "blog": ("3.13", "24")}
MANIFEST = """name = "{0}"
domain = "{0}.test"
[build]
[web]
command = "gunicorn --bind $HOST:$PORT app:app"
"""


def stored_bytes(rung: Cluster) -> int:
    return sum(file.stat().st_size for node in rung.nodes for file in node.data.glob("*/*.tar.zst"))


def measure(rung: Cluster, app: str, python: str, node: str) -> None:
    folder = rung.folder / app
    folder.mkdir()
    files = {
        "rung.toml": MANIFEST.format(app),
        ".python-version": python,
        ".nvmrc": node,
        "requirements.txt": "flask\ngunicorn\n",
        "package.json": '{"scripts": {"build": "node --version >built"}}',
    }
    for name, text in files.items():
        (folder / name).write_text(text)
    for number in (1, 2):
        (folder / "app.py").write_text(f"import flask\napp = flask.Flask('release{number}')\n")
        before, start = stored_bytes(rung), time.monotonic()
        rung.ctl("deploy", str(folder))
        seconds, added = time.monotonic() - start, stored_bytes(rung) - before
        print(f"{app}, deploy {number}: {seconds:.1f} s, {added // 1024} KiB of new layers")
    print(rung.ctl("run", app, "--", "sh", "-c", "python --version; node --version"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", type=Path, default=BIN)
    parser.add_argument("--nodes", type=int, default=1)
    options = parser.parse_args()
    with cluster(options.binaries, options.nodes) as rung:
        for app, (python, node) in VERSIONS.items():
            measure(rung, app, python, node)


if __name__ == "__main__":
    main()
