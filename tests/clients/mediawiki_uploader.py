"""Uploads a picture to MediaWiki, and prints the path at which it is served.

Usage: mediawiki_uploader.py NAME PASSWORD FILE ADDRESS...
"""

import http.client
import json
import sys
from pathlib import Path

from mediawiki_editor import SITE, Browser

BOUNDARY = "a-boundary-that-no-picture-contains"


def post_file(browser: Browser, fields: dict[str, str], content: bytes) -> str:
    """Sends a form with a file to the API."""
    start = f"--{BOUNDARY}\r\nContent-Disposition: form-data; name="
    parts = [f'{start}"{name}"\r\n\r\n{value}\r\n' for name, value in fields.items()]
    parts.append(f'{start}"file"; filename="upload.png"\r\n\r\n')
    body = "".join(parts).encode() + content + f"\r\n--{BOUNDARY}--\r\n".encode()
    headers = {
        "Host": SITE,
        "Cookie": "; ".join(f"{name}={value}" for name, value in browser.cookies.items()),
        "Content-Type": f"multipart/form-data; boundary={BOUNDARY}",
    }
    connection = http.client.HTTPConnection(next(browser.addresses), timeout=60)
    connection.request("POST", "/api.php", body, headers)
    return connection.getresponse().read().decode()


def main() -> None:
    """An editor logs in and uploads."""
    name, password, file, *addresses = sys.argv[1:]
    editor = Browser(addresses)
    editor.submit("/index.php?title=Special:UserLogin", {"wpName": "Admin", "wpPassword": password})
    tokens = json.loads(editor.get("/api.php?action=query&meta=tokens&format=json"))
    fields = {
        "action": "upload",
        "format": "json",
        "filename": name,
        "ignorewarnings": "1",
        "token": tokens["query"]["tokens"]["csrftoken"],
    }
    response = post_file(editor, fields, Path(file).read_bytes())
    assert '"Success"' in response, response[:2000]
    print(json.loads(response)["upload"]["imageinfo"]["url"].removeprefix(f"http://{SITE}"))


if __name__ == "__main__":
    main()
