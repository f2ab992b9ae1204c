#!/usr/bin/env python3
"""Times the first deploy of a new Wagtail site to three nodes, and a second with one changed line.

Exits with 1 if a request fails during the second, or if that takes more than a fifth of the first.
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
    began = time.monotonic()
    rung.ctl("deploy", str(rung.folder / "site"), "--env-file", str(rung.folder / "site/.env"))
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
        with (site / "home/models.py").open("a") as file:
            file.write("# changed\n")
        curl = ["curl", "-fso", os.devnull, "-m30", "-HHost: site.test", f"http://{rung.nodes[0].address}:8080/"]
        second, failures = pool.submit(deploy, rung), []
        while not second.done():
            failures.append(subprocess.call(curl) != 0)
            time.sleep(0.1)
    print(f"first {first:.0f} s, second {second.result():.0f} s; {sum(failures)} of {len(failures)} requests failed")
    sys.exit(any(failures) or 5 * second.result() > first)


if __name__ == "__main__":
    main()
