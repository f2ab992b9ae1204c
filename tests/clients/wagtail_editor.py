"""Clicks through a site of Wagtail: logs in, writes a page, reads it as a visitor and finds it.

Usage: wagtail_editor.py ADDRESS WORD, with a word that no page has yet
"""

import http.client
import re
import sys
from html import unescape
from http.cookies import SimpleCookie
from urllib.parse import urlencode

SITE = "site.test"


class Browser:
    """Keeps cookies, sends forms with their hidden fields, and follows redirections."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.cookies: dict[str, str] = {}

    def ask(self, path: str, form: dict[str, str] | None = None) -> str:
        """The page at the end of all redirections, which there must be."""
        headers = {"Host": SITE, "Cookie": "; ".join(f"{k}={v}" for k, v in self.cookies.items())}
        body = None
        if form is not None:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            body = urlencode(form)
        connection = http.client.HTTPConnection(self.address, timeout=60)
        connection.request("POST" if body else "GET", path, body, headers)
        answer = connection.getresponse()
        text = answer.read().decode()
        for cookie in answer.headers.get_all("Set-Cookie", []):
            self.cookies.update({name: it.value for name, it in SimpleCookie(cookie).items()})
        if answer.status in (301, 302):
            return self.ask(answer.headers["Location"].removeprefix(f"http://{SITE}"))
        assert answer.status == 200, f"{path}: {answer.status} {text[:2000]}"
        return text

    def send(self, path: str, form: dict[str, str]) -> str:
        """Fills in the form of a page."""
        shown = self.ask(path)
        inputs = re.findall(r'<input type="hidden" name="([^"]+)" value="([^"]*)"', shown)
        return self.ask(path, {name: unescape(value) for name, value in inputs} | form)


def main() -> None:
    """An editor and a visitor, one after the other."""
    address, word = sys.argv[1:]
    editor, visitor = Browser(address), Browser(address)
    home_page = visitor.ask("/")
    style = re.search(r'href="(/static/css/welcome[^"]+)"', home_page)
    assert style, f"the home page has no style: {home_page[:1000]}"
    assert "{" in visitor.ask(style[1]), f"{style[1]} is not a style sheet"
    assert word not in visitor.ask(f"/search/?query={word}").replace(f'value="{word}"', "")
    editor.send("/admin/login/", {"username": "ann", "password": "correct horse"})
    home = re.search(r"/admin/pages/(\d+)/", editor.ask("/admin/"))
    assert home, "the dashboard names no page"
    page = {"title": f"A page about {word}", "slug": word, "action-publish": "action-publish"}
    editor.send(f"/admin/pages/add/home/homepage/{home[1]}/", page)
    assert f"A page about {word}" in visitor.ask(f"/{word}/")
    assert f"A page about {word}" in visitor.ask(f"/search/?query={word}")
    print(f"Wagtail has a page about {word}")


if __name__ == "__main__":
    main()
