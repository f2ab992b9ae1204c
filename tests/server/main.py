"""Tests the Debian package on emulated servers. See docs/how-to/run-the-tests.md."""

import contextlib
import hashlib
import lzma
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import cluster
import machines
import single
from machines import ROOT, Clock, Failure, Server, log, run

RELEASE = "5e5a74f"
DEFAULT_PARTS = [*single.PARTS, "upgrade"]
LOGS = ROOT / "target/server-logs"
TOOLS = {
    "qemu-system-x86_64": "qemu-system-x86", "qemu-img": "qemu-utils", "ip": "iproute2",
    "debootstrap": "debootstrap", "mke2fs": "e2fsprogs", "ssh": "openssh-client",
    "dpkg-shlibdeps": "dpkg-dev", "pebble": "pebble", "openssl": "openssl", "curl": "curl",
    "busybox": "busybox-static", "dnsmasq": "dnsmasq-base",
}


def released():
    return Path(os.environ.get("RUNG_RELEASED", ""), RELEASE)


def check_requirements(parts):
    if unknown := set(parts) - {*DEFAULT_PARTS, "cluster"}:
        print(f"unknown part {min(unknown)}; use {', '.join(DEFAULT_PARTS)} or cluster", file=sys.stderr)
        sys.exit(2)
    if os.geteuid() != 0 or os.uname().machine != "x86_64":
        raise Failure("run this test as root on an x86-64 machine")
    missing = [package for tool, package in TOOLS.items() if not shutil.which(tool)]
    if not machines.FAKETIME:
        missing.append("libfaketime")
    if missing:
        raise Failure(f"tools are missing; run: apt-get install {' '.join(missing)}")
    if "upgrade" in parts and not (released() / "rungd.xz").exists():
        raise Failure(f"set RUNG_RELEASED to a folder with {RELEASE}/rungd.xz, or name other parts")


def build_image():
    script = Path(__file__).with_name("build-image.sh")
    inputs = script.read_bytes() + (ROOT / "scripts/packaging/control.in").read_bytes()
    inputs += os.environ.get("DEBIAN_SUITE", "").encode()
    image = ROOT / "target/server-images" / hashlib.sha256(inputs).hexdigest()[:12]
    if not (image / "base.raw").exists():
        log(f"building {image}")
        run(script, image.resolve())
    return image


def build_binaries():
    if os.environ.get("RUNG_BIN"):
        return Path(os.environ["RUNG_BIN"]).resolve()
    log("building rungd and ctl")
    run("cargo", "build", "--release", "-p", "rung-node", "-p", "rung-control", timeout=None)
    return Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "release").resolve()


def build_package(source, binaries, out):
    run(source / "scripts/package.sh", "--fast", "--out", out, env={"RUNG_BIN": str(binaries)})
    return next(out.glob("*.deb"))


def build_released_package(folder):
    """Packages the released binaries with their own unit and maintainer scripts."""
    folder.mkdir()
    run("git", "-C", ROOT, "archive", "--output", folder / "source.tar", RELEASE)
    run("tar", "-C", folder, "-xf", folder / "source.tar")
    for program in "rungd", "ctl":
        (folder / program).write_bytes(lzma.decompress((released() / f"{program}.xz").read_bytes()))
        (folder / program).chmod(0o755)
    return build_package(folder, folder, folder)


@contextlib.contextmanager
def booted(count, image, folder, slowdown):
    """Provides new servers, and saves their logs if the test fails."""
    folder.mkdir()
    clock = Clock(float(os.environ.get("RUNG_TEST_SLOWDOWN", slowdown)))
    servers = [Server(number + 1, image, folder, clock) for number in range(count)]
    try:
        for server in servers:
            server.power_on()
        for server in servers:
            server.wait_for_boot()
        yield servers
    except Failure:
        log(f"saving the servers' logs in {LOGS}")
        LOGS.mkdir(exist_ok=True)
        for server in servers:
            (LOGS / f"{folder.name}-{server.name}.log").write_text(server.diagnostics())
        raise
    finally:
        for server in servers:
            server.power_off()


def test(parts, image, binaries, folder):
    machines.create_network()
    package = build_package(ROOT, binaries, folder) if parts != ["cluster"] else None
    if shared := [part for part in single.PARTS if part in parts]:
        with booted(1, image, folder / "single", slowdown=2) as [server]:
            site = single.set_up(server, package)
            for part in shared:
                log(f"== {part}")
                single.PARTS[part](site)
    if "upgrade" in parts:
        log("== upgrade")
        old_package = build_released_package(folder / RELEASE)
        with booted(1, image, folder / "upgrade", slowdown=2) as [server]:
            single.upgrade(server, old_package, package)
    if "cluster" in parts:
        log("== cluster")
        with booted(3, image, folder / "cluster", slowdown=6) as servers:
            cluster.test(servers, binaries)


def main():
    parts = sys.argv[1:] or DEFAULT_PARTS
    check_requirements(parts)
    image, binaries = build_image(), build_binaries()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory(prefix="rung-server-", dir="/var/tmp") as folder:
        test(parts, image, binaries, Path(folder))
    log(f"Passed: {', '.join(parts)}")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
