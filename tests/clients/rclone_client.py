"""rclone against a bucket.

Usage: rclone_client.py, with the variables of `ctl files env`
"""

import os
import random
import subprocess
import tempfile
from pathlib import Path
from urllib.request import urlopen

REMOTE = f"rung:{os.environ['FILES_BUCKET']}/rclone"
ENVIRONMENT = {
    "PATH": os.environ["PATH"],
    "RCLONE_CONFIG": os.devnull,
    "RCLONE_CONFIG_RUNG_TYPE": "s3",
    "RCLONE_CONFIG_RUNG_PROVIDER": "Other",
    "RCLONE_CONFIG_RUNG_ENDPOINT": os.environ["AWS_ENDPOINT_URL"],
    "RCLONE_CONFIG_RUNG_ACCESS_KEY_ID": os.environ["AWS_ACCESS_KEY_ID"],
    "RCLONE_CONFIG_RUNG_SECRET_ACCESS_KEY": os.environ["AWS_SECRET_ACCESS_KEY"],
    "RCLONE_S3_UPLOAD_CUTOFF": "5M",
    "RCLONE_RETRIES": "1",
    "AWS_EC2_METADATA_DISABLED": "true",
}


def rclone(*arguments, stdin=b""):
    done = subprocess.run(["rclone", *arguments], env=ENVIRONMENT, input=stdin, capture_output=True, check=False)
    assert done.returncode == 0 and b"ERROR" not in done.stderr, (arguments, done.stderr.decode())
    return done.stdout.decode()


with tempfile.TemporaryDirectory() as scratch:
    source, copy = Path(scratch, "source"), Path(scratch, "copy")
    files = {"empty": b"", "a b+c%.txt": b"text", "dir/é/x": b"x", "large": random.Random(1).randbytes(6 << 20)}
    for name, data in files.items():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_bytes(data)
    rclone("mkdir", REMOTE)
    rclone("sync", source, REMOTE)
    # Compares MD5 sums with ETags, and with the metadata of the multipart upload.
    rclone("check", source, REMOTE)

    # rclone changes a time by copying the object to itself.
    os.utime(source / "dir/é/x", (1_000_000_000, 1_000_000_000))
    (source / "empty").unlink()
    del files["empty"]
    rclone("sync", source, REMOTE)
    rclone("move", REMOTE, f"{REMOTE}-moved")
    rclone("copy", f"{REMOTE}-moved", copy)
    assert {str(path.relative_to(copy)): path.read_bytes() for path in copy.rglob("*") if path.is_file()} == files
    assert (copy / "dir/é/x").stat().st_mtime == 1_000_000_000

rclone("rcat", f"{REMOTE}/piped", stdin=b"0123456789")
assert rclone("cat", "--offset", "3", "--count", "2", f"{REMOTE}/piped") == "34"
with urlopen(rclone("link", "--expire", "1h", f"{REMOTE}/piped").strip(), timeout=60) as response:
    assert response.read() == b"0123456789"
for prefix in [REMOTE, f"{REMOTE}-moved"]:
    rclone("purge", prefix)
    assert rclone("lsf", "--recursive", prefix) == ""
print(rclone("version").splitlines()[0])
