"""What visitors do in each stage of the scenario, and what they see."""

import collections
import contextlib
import html
import json
import os
import random
import re
import subprocess
from pathlib import Path
from urllib.parse import urlencode, urljoin

import install
from catalog import ORIGIN
from harness import wait_for
from responses import Client, comparable

# Enough to hit a cache, and both instances.
REPEATS = 6
MAX_ASSETS = 12
# Larger than the load balancer's request buffer.
UPLOAD = random.Random(0).randbytes(1_500_000)


@contextlib.contextmanager
def browser(app, address):
    """Yields a function that runs a command of browser.cjs."""
    if not app.actions:
        yield lambda command: {}
        return
    variables = os.environ | {"NODE_PATH": str(install.playwright())}
    arguments = [install.chromium(), address, ORIGIN + app.pages[0], *app.actions.split()]
    with subprocess.Popen(
        ["node", Path(__file__).with_name("browser.cjs"), *arguments],
        env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
    ) as process:

        def run(command):
            print(command, file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield run


def multipart(parts):
    """The body and headers for parts that are keyed by the parameters of their disposition."""
    head = "--part-boundary\r\nContent-Disposition: form-data; {}\r\n\r\n"
    body = b"".join(head.format(name).encode() + value + b"\r\n" for name, value in parts.items())
    return body + b"--part-boundary--\r\n", {"Content-Type": "multipart/form-data; boundary=part-boundary"}


def filled_form(page, client):
    """The body and headers with which a client submits the login form of a page."""
    hidden = re.findall(r'type="hidden" name="([^"]+)"(?: value="([^"]*)")?', page)
    fields = {name: html.unescape(value) for name, value in hidden} | {"name": "Ada"}
    if "multipart/form-data" in page:
        body, headers = multipart({f'name="{name}"': value.encode() for name, value in fields.items()})
    else:
        body, headers = urlencode(fields), {"Content-Type": "application/x-www-form-urlencoded"}
    return body, headers | {"Origin": client.origin}


class Visitors:
    def __init__(self, app, address, browse, has_tls=False):
        self.app, self.address, self.browse, self.has_tls = app, address, browse, has_tls
        self.member, self.count, self.seen = None, 0, {}
        browse("reset")

    def wait_for_site(self):
        """Only a crash and the upgrade of a single node may interrupt service."""

        def responds():
            with contextlib.suppress(OSError):
                return Client(self.address).request(self.app.pages[0]).status < 500

        wait_for("the site to return", responds)

    def visit(self, only_pages=False):
        """Returns the set of observed values for each check and field."""
        self.seen = collections.defaultdict(set)
        self.count += 1
        self.pages()
        if not only_pages:
            for name in self.app.visits.split():
                getattr(self, name)()
            for tab, results in self.browse("visit").items():
                self.record(tab, results)
        return dict(self.seen)

    def record(self, check, fields):
        for field, value in fields.items():
            self.seen[check, field].add(value)

    def send(self, check, client, path, *request):
        response = (client or Client(self.address)).request(path, *request)
        self.record(check, comparable(path, response, self.app.random))
        return response

    def get(self, check, path, client=None, headers=None):
        """Without a client, each request comes from a new stranger."""
        return [self.send(check, client, path, "GET", None, headers) for _ in range(REPEATS)][-1]

    def pages(self):
        home, *_ = [self.get(f"page {path}", path) for path in self.app.pages]
        assets = re.findall(r'["<](\.?/[\w/.~-]+\.(?:js|css))[">]', home.body + home.headers.get("link", ""))
        for number, link in enumerate(list(dict.fromkeys(assets))[:MAX_ASSETS], 1):
            for _ in range(2):
                self.send(f"asset {number}", None, urljoin("/", link))

    def login(self):
        if self.member:
            self.get("returning member", "/members", self.member)
        self.member = Client(self.address)
        page = self.send("login page", self.member, "/login").body
        self.send("login form", self.member, "/login", "POST", *filled_form(page, self.member))
        self.get("member", "/members", self.member)
        self.get("stranger", "/members")
        # Behind the load balancer's TLS, the form must do what it does alone without TLS.
        client = Client(self.address, is_secure=self.has_tls)
        response = client.request("/login", "POST", *filled_form(client.request("/login").body, client))
        self.record("login form over HTTPS", {"status": str(response.status)})
        self.record("member over HTTPS", {"status": str(client.request("/members").status)})

    def guarded_file(self):
        self.get("member's file", "/members/report.txt", self.member)
        self.get("stranger's file", "/members/report.txt")

    def token(self):
        self.get("member", "/members", headers={"Authorization": "Bearer Ada"})
        self.get("stranger", "/members")

    def upload(self):
        request = multipart({f'name="file"; filename="{self.count}.png"': UPLOAD})
        self.send("upload", self.member, "/upload", "POST", *request)
        self.get("first download", "/uploads/1.png")
        latest = Client(self.address).request(f"/uploads/{self.count}.png")
        self.record("latest download", {"status": str(latest.status), "body": latest.body})

    def preflight(self):
        headers = {"Origin": "http://partner.test", "Access-Control-Request-Method": "GET"}
        self.send("preflight", None, "/greeting", "OPTIONS", None, headers)

    def stream(self):
        # The stream never ends, so a proxy that buffers it delivers nothing.
        self.send("stream", None, "/events")

    def revalidation(self):
        # Each instance of Next.js has its own page cache, so this needs the stage with one instance.
        if self.count == 1:
            before = [Client(self.address).request("/stock").body for _ in range(REPEATS)]
            self.send("revalidation", None, "/restock", "POST")
            after = [Client(self.address).request("/stock").body for _ in range(REPEATS)]
            self.record("revalidation", {"page": "failed: unchanged" if after[-1] in before else "changed"})
