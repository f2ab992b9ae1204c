#!/usr/bin/env python3
"""Times the first deploy of a new Wagtail site to three nodes, and a second with one changed line.

Exits with 1 if a request fails during the second, or if its change takes more than a fifth of the
first deploy's time to be served. `ctl` returns later, because it then watches 100 requests, so its
duration depends on the rate at which this script sends them.
Needs root and access to PyPI.
"""

import argparse
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from harness import BIN, ROOT, Cluster, cluster, require


def deploy(rung: Cluster) -> float:
    """Prints when each step has ended, and returns the duration."""
    began, site = time.monotonic(), rung.folder / "site"
    command = [f"{BIN}/ctl", "--data", str(rung.nodes[0].data), "deploy", str(site), "--env-file", f"{site}/.env"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as ctl:
        line = ""
        for line in ctl.stdout or []:
            if line.lstrip().startswith("done") or "==>" in line:
                print(f"{time.monotonic() - began:6.1f} s  {line.strip()}", flush=True)
    if ctl.returncode:
        sys.exit(f"the deploy failed: {line}")
    return time.monotonic() - began


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    require("postgresql-15", "python3-venv", "curl")
    with cluster(BIN, nodes=3) as rung, ThreadPoolExecutor() as pool:
        tools, libraries, site = (rung.folder / name for name in ("tools", "lib", "site"))
        site.mkdir()
        subprocess.check_call(["/usr/bin/python3", "-m", "venv", tools])
        subprocess.check_call([tools / "bin/pip", "install", "-q", "--no-compile", "-t", libraries, "wagtail==7.0.*"])
        variables = os.environ | {"PYTHONPATH": str(libraries), "RUNG_DATA": str(rung.nodes[0].data)}
        subprocess.check_output([ROOT / "tests/clients/wagtail/new-site.sh", BIN / "ctl"], cwd=site, env=variables)
        first = deploy(rung)
        with (site / "home/templates/home/welcome_page.html").open("a") as file:
            file.write("second release\n")
        curl = ["curl", "-fs", "-m30", "-HHost: site.test", f"http://{rung.nodes[0].address}:8080/"]
        second, failures = pool.submit(deploy, rung), []
        began, live = time.monotonic(), float("inf")
        while not second.done():
            response = subprocess.run(curl, check=False, capture_output=True)
            failures.append(response.returncode != 0)
            if b"second release" in response.stdout:
                live = min(live, time.monotonic() - began)
            time.sleep(0.1)
    print(f"first {first:.0f} s, second {second.result():.0f} s, which served after {live:.1f} s")
    print(f"{sum(failures)} of {len(failures)} requests failed")
    sys.exit(any(failures) or 5 * live > first)


if __name__ == "__main__":
    main()
