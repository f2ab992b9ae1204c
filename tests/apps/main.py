#!/usr/bin/env python3
"""Compares apps on Rung with the same apps alone. See README.md in this folder."""

# test: ci, slow; apps::same_django django
# test: ci, slow; apps::same_express_vite express-vite
# test: ci, slow; apps::same_socketio socketio
# test: long; apps::same_astro astro
# test: long; apps::same_express_session express-session
# test: long; apps::same_fastapi fastapi
# test: long; apps::same_flask flask
# test: long; apps::same_laravel laravel
# test: long; apps::same_next next
# test: long; apps::same_php php
# test: long; apps::same_rails rails
# test: long; apps::same_react_router react-router
# test: long; apps::same_streamlit streamlit
# test: long; apps::same_sveltekit sveltekit
# test: long; apps::same_ws ws
# test: long, slow; apps::from_0_8_node --from 5e5a74f express-session express-vite socketio ws
# test: long, slow; apps::from_0_8_bundled --from 5e5a74f next sveltekit
# test: long, slow; apps::from_0_8_python --from 5e5a74f django fastapi flask streamlit
# test: long, slow; apps::from_0_8_others --from 5e5a74f php rails

import argparse
import collections
import contextlib
import itertools
import lzma
import os
import sys
import tempfile
import time
import traceback
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts/bench"))

import install
from catalog import APPS
from harness import BIN, ROOT, CtlError, cluster
from hosts import NAME, Alone, OnRung
from visits import Visitors, browser

FIRST = "first deploy"
NEW_RELEASE = ("deploy", "rollback")


def scenario(host, visitors):
    """Returns the observations of each stage."""
    stages = {
        FIRST: lambda: host.deploy(1),
        "two instances": lambda: host.scale(2),
        "deploy": lambda: host.deploy(2),
        "variable": lambda: host.set_variable("GREETING", "welcome"),
    }
    if host.app.has_maintenance_mode:
        stages["maintenance"] = lambda: host.set_variable("MAINTENANCE", "1")
        stages["reopening"] = lambda: host.set_variable("MAINTENANCE", "0")
    stages |= {"crash": host.crash, "rollback": host.roll_back}
    seen = {}
    for stage, change in stages.items():
        print(time.strftime("%T"), host.app.name, type(host).__name__, stage, flush=True)
        if stage in NEW_RELEASE and isinstance(host, OnRung):
            visitors.browse("leave a tab open")
        outcome = "succeeded"
        try:
            change()
        except CtlError as error:
            print(error)
            outcome = "failed"
        seen[stage] = {("command", "outcome"): {outcome}}
        if (stage, outcome) == (FIRST, "failed"):
            break
        if stage == "crash":
            visitors.wait_for_site()
        seen[stage] |= visitors.visit(only_pages=stage == "maintenance")
    return seen


def check_oracle(seen):
    """A broken app would fail in the same way on both sides."""
    for stage in seen.keys() - {"maintenance"}:
        for (check, field), values in seen[stage].items():
            problem = f"the app is faulty without Rung: {stage}, {check}, {field}: {str(values)[:2000]}"
            assert not any(it.startswith("failed") for it in values), problem
            if field == "status":
                assert max(values) < "500", problem
                if not check.startswith(("page", "returning", "login form")):
                    assert (values == {"200"}) != check.startswith("stranger"), problem


def run_alone(app, address, folder, browse):
    with install.lock(app.name), contextlib.closing(Alone(app, address, folder)) as host:
        install.build(app)
        seen = scenario(host, Visitors(app, address, browse))
    check_oracle(seen)
    # A tab that stays open must work as if there had been no new release.
    for previous, stage in itertools.pairwise(seen):
        if stage in NEW_RELEASE and "chunk" in app.actions:
            seen[stage] |= {("open tab", key[1]): it for key, it in seen[previous].items() if key[0] == "new tab"}
    return seen


def describe(expected, found):
    alone, on_rung = (" | ".join(sorted(it)) if it else "(absent)" for it in (expected, found))
    start = max(0, len(os.path.commonprefix([alone, on_rung])) - 50)
    return f"alone {alone[start:start + 150]!a}, on Rung {on_rung[start:start + 150]!a}"


def differences(expected, found):
    return {
        (stage, *key): describe(expected[stage].get(key), seen.get(key))
        for stage, seen in found.items()
        for key in sorted(expected[stage].keys() | seen.keys())
        if expected[stage].get(key) != seen.get(key)
    }


def report(title, found):
    stages = collections.defaultdict(list)
    for stage, check, field in found:
        if field == "status" or (stage, check, "status") not in found:
            stages[check, field].append(stage)
    for (check, field), names in stages.items():
        print(f"{title}: {check}, {field}: {found[names[0], check, field]} ({', '.join(names)})")


def regressions(host, visitors, expected):
    """Runs the scenario before and after an upgrade, and returns the new differences."""
    seen = scenario(host, visitors)
    before, after = differences(expected, seen), {}
    report("before the upgrade", before)
    host.upgrade(BIN)
    if "rollback" in seen:
        host.wait_for_two()
        visitors.wait_for_site()
        unchanged = {key: it for key, it in expected["rollback"].items() if key[0] not in ("command", "open tab")}
        after = differences({"upgrade": unchanged}, {"upgrade": visitors.visit()})
        host.scale(1)
        host.rung.ctl("env", "unset", NAME, "GREETING")
    after |= differences(expected, scenario(host, Visitors(host.app, visitors.address, visitors.browse, has_tls=True)))

    def must_pass(stage, check, field):
        if check == "command" or check.startswith("stranger"):
            return True
        # With such a manifest, chance decides whether a visitor returns to the same instance.
        if host.app.is_stateful and not host.is_sticky and stage != FIRST and ("member" in check or "tab" in check):
            return False
        stage = "rollback" if stage == "upgrade" else stage
        return (stage, check, field) not in before

    report("also after the upgrade", {key: it for key, it in after.items() if not must_pass(*key)})
    return {key: it for key, it in after.items() if must_pass(*key)}


def passes(app, earlier_binaries):
    with cluster(earlier_binaries or BIN, nodes=0) as rung, browser(app, address := f"{rung.network}.11") as browse:
        expected = run_alone(app, address, rung.folder / "alone", browse)
        host, visitors = OnRung(app, address, rung), Visitors(app, address, browse, has_tls=True)
        has_passed = False
        try:
            if earlier_binaries:
                found = regressions(host, visitors, expected)
            else:
                found = differences(expected, scenario(host, visitors))
            report("DIFFERENT", found)
            has_passed = not found
        finally:
            if not has_passed:
                with contextlib.suppress(CtlError):
                    print(host.manifest, rung.ctl("events", "-o", "wide"), sep="\n")
                    print(rung.ctl("logs", NAME))
        return has_passed


def main():
    apps = {it.name: it for it in APPS}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--from", dest="commit", help="start with this release in RUNG_RELEASED, and upgrade")
    parser.add_argument("apps", nargs="*", metavar="APP", help=f"{', '.join(apps)} (default: all)")
    arguments = parser.parse_args()
    if unknown := set(arguments.apps) - apps.keys():
        parser.error(f"unknown app {min(unknown)}; choose from {', '.join(apps)}")
    failed = []
    with tempfile.TemporaryDirectory(prefix="rung-release-") as folder:
        if arguments.commit:
            release = Path(os.environ.get("RUNG_RELEASED", ROOT / "target/released"), arguments.commit)
            if not (release / "rungd.xz").exists():
                print(f"SKIPPED apps: a release is missing; run scripts/ci/build-release.sh {arguments.commit}")
                return
            for name in ("rungd", "ctl"):
                Path(folder, name).write_bytes(lzma.decompress((release / f"{name}.xz").read_bytes()))
                Path(folder, name).chmod(0o755)
        for name in arguments.apps or apps:
            try:
                if passes(apps[name], Path(folder) if arguments.commit else None):
                    print(f"passed: {name}", flush=True)
                    continue
            except (AssertionError, CtlError, OSError, SystemExit):
                traceback.print_exc()
            failed.append(name)
    if failed:
        sys.exit(f"FAILED: {' '.join(failed)}")


if __name__ == "__main__":
    main()
