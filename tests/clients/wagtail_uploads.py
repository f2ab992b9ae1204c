"""Uploads a document and an image to a Wagtail site, and prints the path of the image's thumbnail.

Usage: wagtail_uploads.py ADDRESS TEXT, where TEXT becomes the document notes.txt
"""

import base64
import http.client
import re
import sys

from wagtail_editor import SITE, Browser

PIXEL = base64.b64decode("R0lGODlhAQABAIAAAP///wAAACH5BAEAAAAALAAAAAABAAEAAAICRAEAOw==")


def upload(editor: Browser, path: str, name: str, content: bytes) -> None:
    """Submits the form at a path with one file."""
    token = re.search(r'name="csrfmiddlewaretoken" value="([^"]+)"', editor.ask(path))
    assert token, f"{path} has no form"
    parts = [
        ('name="csrfmiddlewaretoken"', token[1].encode()),
        ('name="title"', name.encode()),
        (f'name="file"; filename="{name}"', content),
    ]
    body = b"".join(
        f"--part\r\nContent-Disposition: form-data; {field}\r\n\r\n".encode() + value + b"\r\n"
        for field, value in parts
    )
    headers = {
        "Host": SITE,
        "Cookie": "; ".join(f"{key}={value}" for key, value in editor.cookies.items()),
        "Content-Type": "multipart/form-data; boundary=part",
    }
    connection = http.client.HTTPConnection(editor.address, timeout=60)
    connection.request("POST", path, body + b"--part--\r\n", headers)
    response = connection.getresponse()
    assert response.status == 302, f"{path}: {response.status} {response.read().decode()}"


def main() -> None:
    """Listing the images makes Wagtail read the original and store a thumbnail."""
    address, text = sys.argv[1:]
    editor = Browser(address)
    editor.send("/admin/login/", {"username": "ann", "password": "correct horse"})
    upload(editor, "/admin/documents/add/", "notes.txt", text.encode())
    upload(editor, "/admin/images/add/", "pixel.gif", PIXEL)
    thumbnail = re.search(rf'src="https://files\.{SITE}(/[^"]+)"', editor.ask("/admin/images/"))
    assert thumbnail, "the list of images has no thumbnail in the bucket"
    print(thumbnail[1])


if __name__ == "__main__":
    main()
