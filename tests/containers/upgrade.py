"""A container of the last release keeps its volume's data and owners, and never becomes a plain image."""

import os
import shutil
from pathlib import Path

from harness import CtlError, cluster, wait_for
from support import (
    build,
    deploy,
    expect,
    get,
    root,
    run,
    unpack,
    upgrade_command,
    write,
)

START = """
set -e
cd /data
[ -e db ] || { mkdir -m 700 db; cat /proc/sys/kernel/random/uuid >db/index.html; chown -R app:staff db; }
exec su app -c 'httpd -f -p 8000 -h /data/db'
"""
BROKEN_NFT = """#!/bin/sh
case $(readlink /proc/$PPID/exe) in */upgrade/*/rungd) exit 1 ;; esac
exec {nft} "$@"
"""
LIST = ["run", "box", "--", "sh", "-c", "stat -c %u:%g:%a /data/db /data/db/*"]
RELEASE = "5e5a74f"


def test(binaries):
    write(root("box") / "start", START)
    build("box", 'EXPOSE 8000\nCMD ["sh", "/start"]')
    upgrade = upgrade_command(binaries)
    os.mkdir("tools")
    # At first, `nft` fails for the new binary.
    Path("tools/nft").write_text(BROKEN_NFT.format(nft=shutil.which("nft")))
    Path("tools/nft").chmod(0o755)
    os.environ["PATH"] = f"{Path('tools').resolve()}:{os.environ['PATH']}"
    with cluster(unpack(RELEASE)) as rung:
        deploy(rung, "box", 'image.reference = "box"\nvolume.dirs = ["/data"]')
        page = get(rung, "box.test")
        assert page

        def check():
            wait_for("the same page", lambda: get(rung, "box.test") == page)
            expect(rung.ctl(*LIST).split(), ["1000:50:700", "1000:50:644"])

        try:
            rung.ctl(*upgrade)
            raise AssertionError("the upgrade did not check the prerequisites")
        except CtlError as error:
            assert "cannot run the containers" in rung.nodes[0].log.read_text(), error
        check()
        os.remove("tools/nft")
        rung.ctl(*upgrade)
        check()
        assert "vrung" in run("ip link")
