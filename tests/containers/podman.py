"""One image reports what it sees under Rung and under Podman. The manual lists each difference."""

import json
import os
import re
import shutil
from pathlib import Path

from harness import cluster, wait_for
from support import (
    NODE,
    OUTSIDE,
    build,
    deploy,
    expect,
    get,
    neighbor,
    root,
    run,
    write,
)

HERE = Path(__file__).resolve().parent
IMAGE = f"""
RUN chmod 4755 /effective
USER app
WORKDIR /www
EXPOSE 8000
STOPSIGNAL SIGUSR1
CMD ["python3", "/probe.py", "{OUTSIDE}"]
"""


def under_podman():
    write("containers.conf", f"""
        [engine]
        runtime = "runc"
        tmp_dir = "{Path.cwd()}/libpod"
        events_logger = "none"
        cgroup_manager = "cgroupfs"
        lock_type = "file"
        [network]
        network_backend = "netavark"
        network_config_dir = "{Path.cwd()}/networks"
    """)
    os.environ["CONTAINERS_CONF"] = str(Path("containers.conf").resolve())
    # Podman's default limits can exceed what root may set on a test machine.
    limits = "--memory 256m --ulimit nofile=4096 --ulimit nproc=4096"
    run(f"podman run --detach --name probe --pull never --log-driver k8s-file {limits} probe")
    try:
        address = run("podman inspect --type container --format '{{.NetworkSettings.IPAddress}}' probe")
        report = run(f"curl -sf --noproxy '*' --retry 60 --retry-delay 1 --retry-connrefused http://{address}:8000/report")
        assert "received the stop signal" in run("podman stop probe; podman logs probe 2>&1")
        return json.loads(report)
    finally:
        run("podman rm --force probe")


def under_rung(binaries):
    with cluster(binaries) as rung:
        deploy(rung, "probe", 'image.reference = "probe"\nweb = { instances = 1, memory = "256MB" }')
        report = get(rung, "probe.test", "/report")
        assert report, rung.ctl("logs", "probe")
        rung.ctl("restart", "probe")
        wait_for("the stop signal", lambda: "received the stop signal" in rung.ctl("logs", "probe"))
        return json.loads(report)


def test(binaries):
    top = root("probe", "/usr/bin/python3")
    shutil.copy(HERE / "probe.py", top)
    run(f"cp /usr/bin/id {top}/effective; cp -L --parents $(ldd /usr/bin/id | grep -o '/\\S* ') {top}")
    build("probe", IMAGE)
    # The only name server is one that this namespace refuses at once.
    write("resolv.conf", f"nameserver {OUTSIDE}\n")
    run("mount --bind resolv.conf /etc/resolv.conf")
    with neighbor("eth0", NODE, OUTSIDE):
        ours, theirs = under_rung(binaries), under_podman()
    for key in theirs:
        print(f"{key}: {ours[key]!r}" + ("" if ours[key] == theirs[key] else f"; Podman: {theirs[key]!r}"))
    expect([ours["Source address"], ours["Set-user-ID"][0]], [NODE, "0"])
    manual = (HERE.parents[1] / "docs/reference/containers.md").read_text()
    table = manual.split("## Differences from Podman")[1].split("\n## ")[0]
    expect({key for key in theirs if ours[key] != theirs[key]} - set(re.findall(r"^\| (.+?) \|", table, re.MULTILINE)), set())
