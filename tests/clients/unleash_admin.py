"""Clicks through Unleash: logs in, creates and enables a flag, and reads it as an SDK does.

Usage: unleash_admin.py FLAG PASSWORD ADDRESS..., with a flag that does not exist yet
"""

import http.client
import json
import re
import sys
import time
from http.cookies import SimpleCookie

from rotating_browser import RotatingBrowser
from wagtail_editor import SITE

FLAGS = "/api/admin/projects/default/features"
TIMEOUT_SECONDS = 120
# With round-robin balancing, this many consecutive requests reach every instance.
CONSECUTIVE_READS = 4


class JsonBrowser(RotatingBrowser):
    """Also makes the JSON requests of a single-page app."""

    def call(self, path: str, body: dict | None = None, token: str = "") -> tuple[int, dict]:
        """The response's status and content. A request with a body is a POST."""
        headers = {
            "Host": SITE,
            "Content-Type": "application/json",
            "Cookie": "; ".join(f"{name}={value}" for name, value in self.cookies.items()),
        }
        if token:
            headers["Authorization"] = token
        connection = http.client.HTTPConnection(self.address, timeout=60)
        if body is None:
            connection.request("GET", path, None, headers)
        else:
            connection.request("POST", path, json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read()
        assert response.status < 500, f"{path}: {response.status} {text[:2000]}"
        for cookie in response.headers.get_all("Set-Cookie", []):
            self.cookies.update({name: it.value for name, it in SimpleCookie(cookie).items()})
        return response.status, json.loads(text or "{}")

    def post(self, path: str, body: dict) -> dict:
        """The content of a response that must be successful."""
        status, content = self.call(path, body)
        assert status in (200, 201), f"{path}: {status} {content}"
        return content


def wait_for_flag(sdk: JsonBrowser, token: str, flag: str, *, enabled: bool) -> None:
    """Polls until all instances report the state. Each one caches tokens and flags."""
    deadline, matches = time.monotonic() + TIMEOUT_SECONDS, 0
    while matches < CONSECUTIVE_READS:
        status, content = sdk.call("/api/client/features", token=token)
        states = {feature["name"]: feature["enabled"] for feature in content.get("features", [])}
        matches = matches + 1 if states.get(flag) is enabled else 0
        assert time.monotonic() < deadline, f"{flag} is not {enabled}: {status} {content}"
        time.sleep(0.1)


def main() -> None:
    """An admin changes a flag, and an SDK follows."""
    flag, password, *addresses = sys.argv[1:]
    admin, sdk = JsonBrowser(addresses), JsonBrowser(addresses)
    page = admin.ask("/")
    script = re.search(r'src="(/static/[^"]+\.js)"', page)
    assert script, f"the admin page has no script: {page[:2000]}"
    assert "function" in admin.ask(script[1])
    assert admin.call(FLAGS)[0] == 401
    assert sdk.call("/api/client/features")[0] == 401

    admin.post("/auth/simple/login", {"username": "admin", "password": password})
    admin.post(FLAGS, {"name": flag})
    scope = {"type": "backend", "environment": "development", "projects": ["default"]}
    token = admin.post("/api/admin/api-tokens", {"tokenName": flag} | scope)["secret"]
    wait_for_flag(sdk, token, flag, enabled=False)
    admin.post(f"{FLAGS}/{flag}/environments/development/on", {})
    wait_for_flag(sdk, token, flag, enabled=True)
    print(f"Unleash has enabled {flag}")


if __name__ == "__main__":
    main()
