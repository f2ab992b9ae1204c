"""Clicks through MediaWiki: logs in, edits a page, and reads it as a visitor on every instance.

Usage: mediawiki_editor.py WORD PASSWORD INSTANCES ADDRESS..., with a word that no page has yet
"""

import http.client
import itertools
import re
import sys
from html import unescape
from http.cookies import SimpleCookie
from urllib.parse import urlencode

SITE = "wiki.test"
MAX_VISITS = 100


class Browser:
    """Stores cookies, submits forms, follows redirects, and uses the addresses in turn."""

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = itertools.cycle(addresses)
        self.cookies: dict[str, str] = {}

    def get(self, path: str, form: dict[str, str] | None = None, status: int = 200) -> str:
        """The page after all redirects."""
        headers = {"Host": SITE, "Cookie": "; ".join(f"{k}={v}" for k, v in self.cookies.items())}
        if form:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        connection = http.client.HTTPConnection(next(self.addresses), timeout=60)
        connection.request("POST" if form else "GET", path, form and urlencode(form), headers)
        response = connection.getresponse()
        text = response.read().decode(errors="replace")
        for cookie in response.headers.get_all("Set-Cookie", []):
            self.cookies.update({name: it.value for name, it in SimpleCookie(cookie).items()})
        if response.status in (301, 302, 303):
            return self.get(response.headers["Location"].removeprefix(f"http://{SITE}"))
        assert response.status == status, f"{path}: {response.status} {text[:2000]}"
        return text

    def submit(self, path: str, fields: dict[str, str]) -> str:
        """Submits the page's form together with its hidden fields."""
        tags = re.findall(r"<input [^>]*>", self.get(path))
        inputs = [dict(re.findall(r'(\w+)="([^"]*)"', tag)) for tag in tags]
        hidden = {
            it["name"]: unescape(it.get("value", ""))
            for it in inputs
            if it.get("type") == "hidden" and it["name"] != "title"
        }
        return self.get(path, hidden | fields)


def read_on_every_instance(browser: Browser, path: str, text: str, instances: int) -> None:
    """Reloads a page until every instance has served it with the text."""
    seen = set()
    for _ in range(MAX_VISITS):
        page = browser.get(path)
        assert text in page, f"{path} lacks {text}: {page[:2000]}"
        seen.update(re.findall(r'"wgHostname":"([^"]+)"', page))
        if len(seen) >= instances:
            return
    raise AssertionError(f"only these instances served {path}: {seen}")


def main() -> None:
    """An editor writes, and a visitor reads."""
    word, password, instances, *addresses = sys.argv[1:]
    editor, visitor = Browser(addresses), Browser(addresses)
    home = visitor.get("/")
    style = re.search(r'<link rel="stylesheet" href="([^"]+)"', home)
    assert style, f"the main page has no style sheet: {home[:2000]}"
    assert ".mw-body" in visitor.get(unescape(style[1]))
    assert "mw.loader" in visitor.get("/load.php?modules=startup&only=scripts&raw=1")
    assert "PNG" in visitor.get("/resources/assets/poweredby_mediawiki_88x31.png")[:4]
    visitor.get("/maintenance/update.php", status=403)
    visitor.get("/composer.json", status=404)

    title = f"Caf%C3%A9/{word}"
    visitor.get(f"/wiki/{title}", status=404)
    editor.submit("/index.php?title=Special:UserLogin", {"wpName": "Admin", "wpPassword": password})
    read_on_every_instance(editor, "/wiki/Main_Page", '"wgUserName":"Admin"', int(instances))
    for text in (f"A draft about {word}", f"A page about {word}"):
        editor.submit(f"/index.php?title={title}&action=submit", {"wpTextbox1": f"''{text}''"})
        read_on_every_instance(visitor, f"/wiki/{title}", f"<i>{text}</i>", int(instances))
    assert "User:Admin" in visitor.get(f"/index.php/{title}?action=history")
    assert "mw-search-result-heading" in visitor.get(f"/index.php?search={word}&fulltext=1")
    print(f"MediaWiki has a page about {word}")


if __name__ == "__main__":
    main()
