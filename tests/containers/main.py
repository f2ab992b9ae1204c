"""Tests containers and Compose projects on real nodes, in a network namespace of their own.

    RUNG_BIN=target/debug PYTHONPATH=scripts/bench tests/containers/main.py PART
"""

# test: ci, slow; containers::compose compose
# test: ci; containers::network network
# test: slice; containers::hosts hosts
# test: slice; containers::podman podman
# test: slice; containers::upgrade upgrade
# test: long; containers::forms forms

import os
import sys
import tempfile
from pathlib import Path

import compose
import forms
import hosts
import network
import podman
import upgrade
from support import released, run

PARTS = {it.__name__: it.test for it in (compose, forms, hosts, network, podman, upgrade)}
RELEASES = {"forms": [forms.RELEASE], "upgrade": [upgrade.RELEASE]}


def main():
    part = sys.argv[1]
    if os.geteuid() != 0:
        assert os.environ.get("CI") != "true", "CI=true does not allow this skip: run as root"
        print(f"SKIPPED containers {part}: it needs root")
        return
    for commit in RELEASES.get(part, []):
        if not (released(commit) / "rungd.xz").exists():
            print(f"SKIPPED containers {part}: a release is missing; run scripts/ci/build-release.sh {commit}")
            return
    if sys.argv[2:] != ["inside"]:
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv, "inside"])
    run("ip link set lo up")
    binaries = Path(os.environ["RUNG_BIN"]).resolve()
    # Podman's set-user-ID files need a file system without `nosuid`.
    with tempfile.TemporaryDirectory(prefix="rung-containers-", dir="/var/tmp", ignore_cleanup_errors=True) as folder:
        os.chdir(folder)
        Path("storage.conf").write_text(f'[storage]\ndriver="vfs"\ngraphroot="{folder}/store"\nrunroot="{folder}/run"\n')
        os.environ.update(RUNG_ENGINE="buildah", XDG_CACHE_HOME=folder, CONTAINERS_STORAGE_CONF=f"{folder}/storage.conf")
        PARTS[part](binaries)
    print(f"passed: {part}")


if __name__ == "__main__":
    main()
