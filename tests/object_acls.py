"""Tests that private objects stay private below a public prefix: in deploys, and in `ctl files cp`.

    PYTHONPATH=scripts/bench target/test-clients/python/bin/python tests/object_acls.py
"""

# test: slice; buckets::acls

import json
import subprocess
import unittest
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qs, urlsplit

import boto3
from harness import BIN, cluster, wait_for

EVERYONE = "<URI>http://acs.amazonaws.com/groups/global/AllUsers</URI>"
KEYS = ("media/avatars/a", "media/invoices/a")


class OutsideBucket(BaseHTTPRequestHandler):
    """Has KEYS, of which `public` are public-read. GetObjectAcl responds with `acl_status`."""

    def do_GET(self):
        url, status, body = urlsplit(self.path), 200, "x"
        query = parse_qs(url.query, keep_blank_values=True)
        if "list-type" in query:
            keys = (key for key in KEYS if key.startswith(query["prefix"][0]))
            entries = "".join(f"<Contents><Key>{key}</Key><Size>1</Size></Contents>" for key in keys)
            body = f"<ListBucketResult>{entries}</ListBucketResult>"
        elif "acl" in query:
            grantees = ["<ID>owner</ID>"] + [EVERYONE] * url.path.endswith(self.server.public)
            grants = "".join(f"<Grant><Grantee>{it}</Grantee><Permission>READ</Permission></Grant>" for it in grantees)
            status = self.server.acl_status
            policy = f"<AccessControlPolicy><AccessControlList>{grants}</AccessControlList></AccessControlPolicy>"
            body = policy if status == 200 else "<Error><Code>Other</Code></Error>"
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body.encode())

    def log_message(self, *_):
        pass

    def do_HEAD(self):
        self.do_GET()


class Acls(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.rung = cls.enterClassContext(cluster(BIN, 1))

    def ctl(self, line, status=0):
        command = [self.rung.folder / "ctl", "--data", self.rung.nodes[0].data, *line.split()]
        result = subprocess.run(command, cwd=self.rung.folder, capture_output=True, text=True, timeout=300, check=False)
        self.assertEqual(result.returncode, status, result)
        return result.stdout + result.stderr

    def deploy(self, app, keys="public = ['media/']", status=0):
        (self.rung.folder / app).mkdir(exist_ok=True)
        manifest = f"name = '{app}'\n[cron.idle]\nschedule = '@yearly'\ncommand = 'true'\n[files]\n{keys}"
        (self.rung.folder / app / "rung.toml").write_text(manifest)
        return self.ctl(f"deploy {app}", status)

    def access(self, app):
        return json.loads(self.rung.ctl("files", "env", app, "-o", "json"))

    def client(self, app):
        access = self.access(app)
        names = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
        return boto3.client("s3", endpoint_url=access["AWS_ENDPOINT_URL"], **{it.lower(): access[it] for it in names})

    def upload(self, app, acls=("public-read", "private")):
        for key, acl in zip(KEYS, acls, strict=True):
            self.client(app).put_object(Bucket=app, Key=key, Body=b"x", ACL=acl)

    def expect(self, app, expected):
        """Waits for the statuses of unsigned requests for KEYS."""
        endpoint = self.access(app)["AWS_ENDPOINT_URL"]

        def status(key):
            try:
                return urllib.request.urlopen(f"{endpoint}/{app}/{key}", timeout=30).status
            except urllib.error.HTTPError as error:
                return error.code

        wait_for(f"{app} to respond with {expected}", lambda: [status(key) for key in KEYS] == expected)

    def test_a_private_object_is_private_by_default_and_so_is_its_copy(self):
        self.deploy("shop")
        self.deploy("copy")
        self.upload("shop")
        self.expect("shop", [200, 403])
        self.deploy("shop", "public = ['media/']\nquota = '1GB'")
        self.ctl("files cp -r --sync --no-acl shop: copy:")
        self.expect("copy", [200, 200])
        self.ctl("files cp -r --sync shop: copy:")
        self.expect("copy", [200, 403])

    def test_a_deploy_asks_before_it_hides_objects_that_were_served(self):
        opted_out = "public = ['media/']\nhonor_private_acl = false"
        for app in ("served", "plain"):
            self.deploy(app, opted_out)
        self.upload("served")
        self.assertIn("honor_private_acl", self.deploy("served", status=5))
        self.expect("served", [200, 200])
        self.deploy("served", "public = ['media/']\nhonor_private_acl = true")
        self.expect("served", [200, 403])
        self.ctl("rollback served")
        self.expect("served", [200, 200])

        self.upload("plain", ("public-read", "public-read"))
        self.deploy("plain")
        self.ctl("files cp -r served: plain:")
        self.expect("plain", [200, 403])

    def test_a_deploy_with_flysystem_asks_only_if_a_prefix_is_public(self):
        (self.rung.folder / "php").mkdir()
        (self.rung.folder / "php/composer.json").write_text('{"require": {"league/flysystem-aws-s3-v3": "3"}}')
        self.assertIn("Flysystem", self.deploy("php", status=5))
        self.deploy("php", "")
        self.deploy("php", "public = ['media/']\nhonor_private_acl = false")

    def test_the_acls_of_an_outside_bucket_count_only_if_it_publishes_by_them(self):
        self.deploy("moved")
        (self.rung.folder / "keys").write_text("AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test\n")
        server = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), OutsideBucket))
        Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        copy = f"files cp --credentials-file keys --endpoint http://127.0.0.1:{server.server_port}"
        everything = f"{copy} -r s3://old/ moved:"
        for server.public, server.acl_status, line, expected in [
            (KEYS[:1], 200, everything, [200, 403]),
            ((), 200, everything, [200, 200]),
            (KEYS[:1], 200, f"{copy} s3://old/{KEYS[1]} moved:{KEYS[1]}", [200, 403]),
            ((), 501, everything, [200, 200]),
            ((), 403, f"{everything} --no-acl", [200, 200]),
        ]:
            self.ctl(line)
            self.expect("moved", expected)
        self.assertIn("--no-acl", self.ctl(everything, 1))


if __name__ == "__main__":
    unittest.main()
