"""Runs one SeaweedFS server as the peer of buckets. It needs `weed` on PATH."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

from harness import wait_for

ADDRESS, BUCKET = "127.0.9.2", "bench"


def start_seaweed(folder: Path, stack: contextlib.ExitStack) -> tuple[int, dict[str, str]]:
    """Returns its process ID, and variables like those of `ctl files env`."""
    credentials = [{"accessKey": "bench", "secretKey": "bench"}]
    identity = {"name": "bench", "credentials": credentials, "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}), encoding="utf-8")
    command = ["weed", "server", f"-dir={folder}", f"-ip={ADDRESS}", "-master.telemetry=false"]
    command += ["-volume.max=100", "-s3", f"-s3.config={folder}/s3.json", "-s3.port.iceberg=0"]
    process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.callback(process.wait)
    stack.callback(process.kill)
    endpoint = f"http://{ADDRESS}:8333"
    wait_for("SeaweedFS", lambda: subprocess.call(["curl", "-so", os.devnull, endpoint]) == 0)
    setup = f"s3.bucket.create -name {BUCKET}\n"
    setup += f"fs.configure -locationPrefix=/buckets/{BUCKET}/ -fsync -apply\n"
    subprocess.run(["weed", "shell", f"-master={ADDRESS}:9333"], input=setup, text=True, capture_output=True, check=True)
    keys = {"AWS_ACCESS_KEY_ID": "bench", "AWS_SECRET_ACCESS_KEY": "bench"}
    return process.pid, {"AWS_ENDPOINT_URL": endpoint, "FILES_BUCKET": BUCKET, **keys}
