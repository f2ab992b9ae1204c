"""Emulated Debian servers on a private network."""

import ctypes
import http.client
import os
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HOST_ADDRESS = "203.0.113.254"
DATA = "/var/lib/rung/data"
FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
CLONE_NEWNET = 0x40000000
STARTED = time.monotonic()


class Failure(Exception):
    """A check, command or request failed."""


def log(message):
    print(f"{time.monotonic() - STARTED:5.0f} s  {message}", flush=True)


def check(claim, holds, evidence=""):
    if not holds:
        raise Failure(f"expected: {claim}\n{evidence}")
    log(f"ok: {claim}")


def run(*command, stdin=b"", succeeds=True, timeout=1800, env=None):
    """Returns both outputs of a command. With `succeeds=None`, any exit status is accepted."""
    words = [str(word) for word in command]
    try:
        result = subprocess.run(
            words, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            timeout=timeout, env=os.environ | (env or {}), check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise Failure(f"{error}\n{(error.output or b'').decode(errors='replace')}") from None
    output = result.stdout.decode(errors="replace").strip()
    if succeeds not in (None, result.returncode == 0):
        raise Failure(f"{' '.join(words)} exited with {result.returncode}\n{output}")
    return output


def wait_for(claim, condition, timeout=300):
    """Polls until `condition` neither fails nor returns False, and returns its result."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            result, evidence = condition(), ""
        except Failure as failure:
            result, evidence = False, failure
        if result is not False or time.monotonic() > deadline:
            check(claim, result is not False, evidence)
            return result
        time.sleep(2)


def create_network():
    """Moves this process to a network that has three ports for servers, and no route out."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise Failure(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    commands = [
        "link set lo up",
        "link add br0 address 52:54:00:00:00:fe up type bridge",
        "address add 10.0.0.254/24 dev br0",
        f"address add {HOST_ADDRESS}/24 dev br0",
    ]
    for number in 1, 2, 3:
        commands += [f"tuntap add tap{number} mode tap", f"link set tap{number} master br0 up"]
    run("ip", "-batch", "-", stdin="\n".join(commands).encode())


class Clock:
    """The time of a group of servers, which passes `slowdown` times slower than real time.

    Emulated CPUs are too slow for the leases and timeouts of real servers. QEMU's own remedy,
    `-icount`, gives each machine a different rate, which leases do not tolerate either.
    """

    def __init__(self, slowdown):
        self.slowdown = slowdown
        self.origin = time.time()

    def environment(self):
        """The variables that put an emulator that starts now on this clock."""
        if self.slowdown == 1:
            return {}
        lag = (time.time() - self.origin) * (1 - 1 / self.slowdown)
        return {"LD_PRELOAD": str(FAKETIME), "FAKETIME": f"-{lag:.0f} x{1 / self.slowdown}"}


class Server:
    """A machine with one CPU, 1 GB of memory, no swap, a system disk and an empty second disk."""

    def __init__(self, number, image, folder, clock):
        self.number, self.image, self.folder, self.clock = number, image, folder, clock
        self.name = f"n{number}"
        self.address = f"10.0.0.{number}"
        self.public = f"203.0.113.{number + 4}"
        self.console = folder / f"{self.name}.console"
        self.disks = [folder / f"{self.name}-{kind}.qcow2" for kind in ("system", "data")]
        self.emulator = None
        run("qemu-img", "create", "-fqcow2", "-Fraw", "-b", image / "base.raw", self.disks[0])
        run("qemu-img", "create", "-fqcow2", self.disks[1], "8G")
        self.ssh_config = folder / "ssh_config"
        self.ssh_config.write_text(f"""
            User root
            IdentityFile "{image}/key"
            IdentitiesOnly yes
            BatchMode yes
            StrictHostKeyChecking accept-new
            UserKnownHostsFile {folder}/known_hosts
            LogLevel ERROR
            ConnectTimeout 60
            KexAlgorithms curve25519-sha256
            ControlMaster auto
            ControlPath {folder}/%h
            ControlPersist 1h
        """)

    def power_on(self):
        options = "root=/dev/vda console=ttyS0 quiet mitigations=off no_timer_check"
        command = [
            "qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-m", "1024",
            "-nodefaults", "-display", "none", "-serial", f"file:{self.console}",
            "-kernel", self.image / "kernel", "-initrd", self.image / "initrd",
            "-append", f"{options} systemd.hostname={self.name}",
            "-device", "virtio-rng-pci",
            "-netdev", f"tap,id=net,ifname=tap{self.number},script=no,downscript=no",
            "-device", f"virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:00:0{self.number}",
        ]
        for disk in self.disks:
            command += ["-drive", f"file={disk},if=virtio"]
        self.emulator = subprocess.Popen(command, env=os.environ | self.clock.environment())

    def wait_for_boot(self):
        wait_for(f"{self.name} boots", lambda: self.run("true"), timeout=600)

    def power_off(self):
        """Loses the page cache, but not every unflushed write that had reached the disk."""
        if self.emulator:
            self.emulator.kill()
            self.emulator.wait()
            self.emulator = None
        run("ssh", "-F", self.ssh_config, "-O", "exit", self.address, succeeds=None)

    def run(self, script, timeout=900, **options):
        ssh = ["ssh", "-F", self.ssh_config, self.address]
        return run(*ssh, f"set -e; {script}", timeout=timeout, **options)

    def write(self, path, content):
        self.run(f"install -D -m 644 /dev/stdin {path}", stdin=content)

    def install(self, package):
        self.write("/srv/rung.deb", package.read_bytes())
        self.run("DEBIAN_FRONTEND=noninteractive apt-get install -qq /srv/rung.deb")

    def node_pid(self):
        return int(self.run("systemctl show --property MainPID --value rungd"))

    def get(self, app, path, port=80, timeout=90):
        connection = http.client.HTTPConnection(self.public, port, timeout=timeout)
        try:
            connection.request("GET", f"/{path}", headers={"Host": f"{app}.test"})
            response = connection.getresponse()
            body = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise Failure(f"{app}.test/{path} on {self.name}: {error!r}") from error
        finally:
            connection.close()
        if response.status != 200:
            raise Failure(f"{app}.test/{path} on {self.name}: {response.status} {body[:300]}")
        return body

    def diagnostics(self):
        script = "set +e; journalctl -o short-precise | tail -n 3000; free -m; ctl status; ctl doctor"
        try:
            state = self.run(script, succeeds=None, timeout=120)
        except Failure as failure:
            state = failure
        return f"{self.console.read_text(errors='replace')}\n{state}\n"
