"""Checks that no command switches or deletes an app's store without notice.

    PYTHONPATH=scripts/bench python3 tests/stores.py variables|upgrade|deletion
"""

# test: ci; deploys::store_variables variables
# test: slice; compatibility::store_variables upgrade
# test: slice; control::store_deletion deletion

import contextlib
import json
import lzma
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import BIN, ROOT, cluster, wait_for

# The last release in which a store overrode an app's variable without a section.
OVERRIDING_RELEASE = "a49e54a"
LATEST_RELEASE = "5e5a74f"
OWN = {"DATABASE_URL": "own://db", "QUEUE_URL": "own://queue", "CACHE_URL": "own://cache", "REDIS_URL": "own://redis"}
RUNG = dict.fromkeys([*OWN, "DATABASE_REPLICA_URL"], "rung")
SECTIONS = "[db]\n[queue]\n[cache]\n[redis]\n"
SERVER = 'test -z "$BROKEN" && exec /usr/bin/python3 -m http.server --bind $HOST $PORT'


def command(rung, line):
    return [rung.folder / "ctl", "--data", rung.nodes[0].data, *line.split()]


def ctl(rung, line, status=0):
    """Returns standard error."""
    result = subprocess.run(command(rung, line), capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == status, result
    return result.stderr


def deploy(rung, app, sections="", options="", status=0):
    """Always makes a new release."""
    folder = rung.folder / app
    folder.mkdir(exist_ok=True)
    (folder / "index.html").write_text(str(time.time()))
    web = f"[web]\ncommand = '{SERVER}'\ninstances = 1\n"
    (folder / "rung.toml").write_text(f"name = '{app}'\ndomain = '{app}.test'\n{web}{sections}")
    return ctl(rung, f"deploy {folder} {options}", status)


def env_file(rung, variables):
    path = rung.folder / "variables"
    path.write_text("".join(f"{name}={value}\n" for name, value in variables.items()))
    return path


def urls(rung, app):
    """The store variables that a new process gets."""
    pairs = (line.partition("=") for line in rung.ctl("run", app, "--", "env").splitlines())
    return {name: "rung" if "@127." in value else value for name, _, value in pairs if name in RUNG}


def expect(actual, expected):
    assert actual == expected, f"expected {expected}, got {actual}"


def undecided(rung):
    """The apps and sections that `ctl doctor` asks about."""
    findings = json.loads(subprocess.run(command(rung, "doctor -o json"), capture_output=True, check=False).stdout)
    return {re.match(r"(\w+) has no \[(\w+)", it["message"]).groups() for it in findings if it["check"] == "store-variables"}


def back_up(rung):
    ctl(rung, f"backup setup {rung.folder}/target --key-out {rung.folder}/key")
    ctl(rung, "backup now")


def variables():
    with cluster(BIN) as rung:
        deploy(rung, "shop", options=f"--env-file {env_file(rung, OWN)}")
        ctl(rung, "db create shop")
        expect(urls(rung, "shop"), OWN)

        refusal = deploy(rung, "shop", SECTIONS, status=5)
        assert "own DATABASE_URL and QUEUE_URL and REDIS_URL" in refusal, refusal
        expect(urls(rung, "shop"), OWN)
        output = deploy(rung, "shop", SECTIONS, "--accept-data-loss")
        expect(set(re.findall(r"overrides the app's own (\w+)", output)), set(OWN))
        # Neither a later deploy nor a new app switches.
        deploy(rung, "shop", SECTIONS)
        deploy(rung, "new", "[db]", f"--env-file {env_file(rung, OWN)}")
        expect(urls(rung, "shop"), RUNG)
        assert "the app shop uses shop" in ctl(rung, "db rm shop", 5)
        expect(set(re.findall(r"switches to its own (\w+)", deploy(rung, "shop"))), set(OWN))
        expect(urls(rung, "shop"), OWN)
        expect(undecided(rung), set())

        ctl(rung, "db rm shop")
        assert "needs a database" in ctl(rung, "rollback shop", 5)
        ctl(rung, "db create shop")
        assert "switches to Rung's database" in ctl(rung, "env rm shop DATABASE_URL CACHE_URL")
        assert "the app shop uses shop" in ctl(rung, "db rm shop", 5)

        output = deploy(rung, "shop", """
            [worker.jobs]
            command = "exec sleep 600"
            auto_rollback = false
            [env]
            DATABASE_URL = { from = "DATABASE_URL", scheme = "postgresql" }
            DATABASE_REPLICA_URL = { template = "${DATABASE_URL}?a=b" }
            CACHE_URL = { from = "REDIS_URL" }
        """)
        assert "QUEUE_URL" not in output and "DATABASE_URL" not in output, output
        own = dict.fromkeys(["CACHE_URL", "REDIS_URL"], OWN["REDIS_URL"])
        expect(urls(rung, "shop"), RUNG | own | {"QUEUE_URL": OWN["QUEUE_URL"]})
        ctl(rung, "env rm shop QUEUE_URL")
        expect(urls(rung, "shop"), RUNG | own)

        # This app finds its database in a settings file, and its import is rehearsed.
        deploy(rung, "blog")
        ctl(rung, "db create blog")
        ctl(rung, "env set blog A=1")
        deploy(rung, "blog")
        assert "DATABASE_URL" not in urls(rung, "blog")
        deploy(rung, "blog", "[db]")
        deploy(rung, "blog")
        expect(urls(rung, "blog")["DATABASE_URL"], "rung")


def unpack(commit, folder):
    """Returns the folder of a release's binaries, or None if they are missing."""
    release = Path(os.environ.get("RUNG_RELEASED", ROOT / "target/released"), commit)
    if not (release / "rungd.xz").exists():
        print(f"SKIPPED store_variables: a release is missing; run scripts/ci/build-release.sh {commit}")
        return None
    binaries = Path(folder, commit)
    binaries.mkdir()
    for name in ("rungd", "ctl"):
        (binaries / name).write_bytes(lzma.decompress((release / f"{name}.xz").read_bytes()))
        (binaries / name).chmod(0o755)
    return binaries


def upgrade():
    """Upgrades apps with overriding stores from the latest release, and directly from their own."""
    with tempfile.TemporaryDirectory(prefix="rung-release-") as folder:
        old, latest = unpack(OVERRIDING_RELEASE, folder), unpack(LATEST_RELEASE, folder)
        if old and latest:
            for through in (latest, None):
                with cluster(old) as rung:
                    check_upgrade(rung, through)


def restart_with(rung, binaries):
    rung.nodes[0].stop()
    for name in ("rungd", "ctl"):
        (rung.folder / name).unlink()
        shutil.copy(binaries / name, rung.folder)
    rung.nodes[0].start()
    wait_for("the node to run commands", lambda: urls(rung, "shop"))


def wait_for_raises(rung, count):
    wait_for("the new format", lambda: rung.ctl("events", "-o", "json").count("raised the cluster format") == count)


def check_upgrade(rung, through):
    """The earlier release is the oracle of which stores each app uses."""
    node, own = rung.nodes[0], f"--env-file {env_file(rung, OWN)}"
    in_manifest = "[env]\nDATABASE_URL = 'own://db'\n"
    deploy(rung, "shop", SECTIONS, own)
    deploy(rung, "shop")
    deploy(rung, "outside", options=own)
    ctl(rung, "db create blog")
    deploy(rung, "blog", in_manifest)
    deploy(rung, "removed", "[db]\n[cache]", own)
    deploy(rung, "removed")
    before = {app: urls(rung, app) for app in ("shop", "outside", "blog", "removed")}
    expect(before["shop"], RUNG | {"REDIS_URL": OWN["REDIS_URL"]})
    back_up(rung)
    ctl(rung, "app rm removed --with-data")

    def expect_unchanged(*apps):
        for app in apps:
            expect(urls(rung, app), before[app])

    if through:
        restart_with(rung, through)
        wait_for_raises(rung, 1)
        wait_for("the node to store its format", lambda: json.loads((node.data / "format").read_text()) > 20)
        (node.data / "hold-format").touch()
    restart_with(rung, BIN)
    expect_unchanged("shop", "outside", "blog")
    (node.data / "hold-format").unlink(missing_ok=True)
    wait_for_raises(rung, 2 if through else 1)

    ctl(rung, "db create outside")
    ctl(rung, "backup restore removed")
    ctl(rung, "restart shop")
    assert "still uses Rung's database" in deploy(rung, "shop", options=own)
    # Changes that are rolled back decide nothing.
    deploy(rung, "blog", "[db]\n[env]\nBROKEN = '1'", status=1)
    deploy(rung, "blog", in_manifest)
    expect_unchanged(*before)
    remaining = {("shop", "queue"), ("shop", "cache"), ("removed", "db"), ("removed", "cache")}
    expect(undecided(rung), remaining | {("shop", "db"), ("blog", "db")})
    ctl(rung, "db rm shop", 5)

    ctl(rung, "env rm shop DATABASE_URL")
    deploy(rung, "blog", "[db]\n" + in_manifest)
    expect_unchanged("shop", "blog")
    expect(undecided(rung), remaining)
    assert "switches to its own DATABASE_URL" in ctl(rung, "env set shop DATABASE_URL=own://db")
    expect(urls(rung, "shop"), OWN | {"QUEUE_URL": "rung", "CACHE_URL": "rung"})


def on_terminal(rung, line, *, cancels=False):
    """Returns the exit status and the output. `cancels` types Ctrl-C during the countdown."""
    (terminal, follower), output = os.openpty(), b""
    arguments = ["setsid", "--ctty", "env", "--default-signal=INT", "NO_COLOR=1", *command(rung, line)]
    with subprocess.Popen(arguments, stdin=follower, stdout=follower, stderr=follower) as process:
        os.close(follower)
        # A read fails when the process has exited.
        with contextlib.suppress(OSError):
            while select.select([terminal], [], [], 120)[0]:
                output += os.read(terminal, 4096)
                if cancels and b"Ctrl-C cancels" in output:
                    cancels = False
                    os.write(terminal, b"\x03")
            process.kill()
    os.close(terminal)
    print(f"$ ctl {line}\n{output.decode()}")
    return process.returncode, output.decode()


def listed(output):
    """The backups of each store in a notice."""
    return dict(re.findall(r"^  (\S+)  +(?:unknown|[\d.]+ \w+)  +([^\r\n]+)", output, re.MULTILINE))


def deletion():
    def sizes():
        return {it["name"]: it["bytes"] or 0 for it in json.loads(rung.ctl("top", "--stores", "-o", "json"))}

    def cancel(line, stores):
        status, output = on_terminal(rung, line, cancels=True)
        expect((status, set(listed(output))), (-signal.SIGINT, stores))
        return output

    with cluster(BIN) as rung:
        deploy(rung, "shop", SECTIONS + "[files]\n[volume]\ndirs = ['data']")
        (rung.folder / "upload").write_bytes(os.urandom(3 << 20))
        ctl(rung, f"files cp {rung.folder}/upload shop:upload")
        for name in ("first", "second"):
            ctl(rung, f"db create {name}")
        wait_for("the size of the bucket", lambda: sizes()["files/shop"] >= 3 << 20)
        others = {f"{kind}/shop" for kind in ("queue", "redis", "files", "volume")}
        stores = others | {"shop"}

        output = cancel("app rm shop --with-data", stores)
        expect(listed(output), dict.fromkeys(others, "none") | {"shop": "a final backup follows"})
        assert re.search(r"files/shop +3\S* M", output), output
        expect(listed(cancel("db rm first --without-backup", {"first"})), {"first": "none"})
        cancel("files rm -r shop:", {"files/shop"})
        cancel(f"db restore shop {rung.ctl('db', 'backup', 'first')} --replace", {"shop"})
        back_up(rung)
        output = cancel("backup restore shop --accept-data-loss", stores)
        assert all(it.startswith("off-site, ") for it in listed(output).values()), output
        assert "upload" in rung.ctl("files", "ls", "shop")

        at_once = {"db rm shop": 5, "app rm shop --with-data --dry-run": 3, "db rm first --yes": 0, "app rm shop": 0}
        for line, expected in at_once.items():
            status, output = on_terminal(rung, line)
            expect((status, "Ctrl-C cancels" in output), (expected, False))
        output = ctl(rung, "db rm second")
        expect((set(listed(output)), "Ctrl-C cancels" in output), ({"second"}, False))
        cancel("volume rm shop --accept-data-loss", {"volume/shop"})
        expect(set(sizes()), stores)

        started = time.monotonic()
        expect(on_terminal(rung, "app rm shop --with-data")[0], 0)
        assert time.monotonic() - started >= 10
        expect(sizes(), {})


if __name__ == "__main__":
    {"variables": variables, "upgrade": upgrade, "deletion": deletion}[sys.argv[1]]()
