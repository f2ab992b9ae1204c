"""Prints the crates in rungd and ctl with their license texts, from the sources that Cargo has downloaded."""

import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TREE = "cargo tree --frozen -p rung-node -p rung-control -e normal,no-proc-macro --prefix none -f {p}|{l}|{r}"
NOTICE = re.compile(r"licen[cs]e|copying|copyright|notice", re.IGNORECASE)


def main() -> None:
    registry = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo", "registry/src")
    try:
        tree = subprocess.check_output([*TREE.split(), "--color=never"], cwd=ROOT, text=True)
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"cannot list the dependencies: {error}")
    # Rung's own crates have a path after their version, so they do not match.
    crates = set(re.findall(r"^(\S+) v([^\s|]+)\|(.*)\|(\S*)", tree, re.MULTILINE))
    users: dict[str, set[str]] = defaultdict(set)
    print("\nThe programs include these crates. Their source code is published under these names and versions.\n")
    for name, version, terms, repository in sorted(crates):
        print(f"{name} {version}: {terms} {repository}".rstrip())
        folder = next(registry.glob(f"*/{name}-{version}"), None)
        if folder is None:
            sys.exit(f"{name} {version} is not in {registry}; run cargo fetch")
        for file in sorted(folder.rglob("*")):
            if NOTICE.match(file.name) and file.is_file() and file.suffix != ".rs":
                users[file.read_text(encoding="utf-8", errors="replace").strip()].add(name)
    for text, names in users.items():
        print(f"\n== {', '.join(sorted(names))}\n\n{text}")


if __name__ == "__main__":
    main()
