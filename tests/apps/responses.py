"""An HTTP client with cookies, and the parts of a response that must not differ."""

import contextlib
import gzip
import http.client
import re
import ssl
import time
from email.utils import parsedate_to_datetime
from typing import NamedTuple

from catalog import DOMAIN, PORT

TIMEOUT_SECONDS = 120
TLS_PORT = 8443
PROXY_COOKIES = ("rung_instance=", "rung_visit=")
IGNORED_HEADERS = {
    # A proxy's own, and the names of the server. PHP's server also sends `Host`.
    "age", "cache-status", "connection", "date", "host", "keep-alive", "server", "x-powered-by", "x-request-id",
    # Framing and compression.
    "content-encoding", "content-length", "transfer-encoding",
    # The duration of a request in Rails.
    "x-runtime",
}
VALIDATORS = {"accept-ranges", "etag", "last-modified"}


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: str


class Client:
    def __init__(self, address, is_secure=False):
        self.address, self.is_secure, self.cookies = address, is_secure, {}
        # A secure client acts as if it had reached port 443.
        self.host = DOMAIN if is_secure else f"{DOMAIN}:{PORT}"
        self.origin = f"{'https' if is_secure else 'http'}://{self.host}"

    def connect(self):
        if not self.is_secure:
            return http.client.HTTPConnection(self.address, PORT, timeout=TIMEOUT_SECONDS)
        # The node's certificate is self-signed.
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return http.client.HTTPSConnection(self.address, TLS_PORT, timeout=TIMEOUT_SECONDS, context=context)

    def request(self, path, method="GET", body=None, headers=None):
        headers = {"Host": self.host, "Accept": "text/html,*/*", "Accept-Encoding": "gzip"} | (headers or {})
        if self.cookies:
            headers["Cookie"] = "; ".join(self.cookies.values())
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, body, headers)
            with connection.getresponse() as response:
                is_stream = response.headers.get_content_type() == "text/event-stream"
                content = response.readline() if is_stream else response.read()
        for cookie in response.headers.get_all("set-cookie", []):
            self.cookies[cookie.partition("=")[0]] = cookie.partition(";")[0]
        if content and response.headers["content-encoding"] == "gzip":
            content = gzip.decompress(content)
        return Response(response.status, response.headers, content.decode("latin-1"))


def header_values(name, lines):
    """A canonical spelling of a header."""
    if name == "set-cookie":
        own = [it for it in lines if not it.startswith(PROXY_COOKIES)]
        return [re.sub(r"(?i)(^[^=]+|expires)=[^;]+", r"\1=*", it) for it in own]
    if name in ("cache-control", "vary"):
        return {it.strip() for it in ",".join(lines).lower().split(",")} - {"accept-encoding"}
    if name == "expires":
        seconds = [max(0, parsedate_to_datetime(it).timestamp() - time.time()) for it in lines]
        return [f"in about {round(it / 600) * 10} minutes" for it in seconds]
    if name == "content-type":
        # RFC 9239 makes these two types equivalent.
        return [re.sub('[" ]', "", it.lower()).replace("application/javascript", "text/javascript") for it in lines]
    return lines


def comparable(path, response, random):
    body, masked = re.subn(random, "*", response.body)
    fields = {"status": str(response.status), "body": body}
    is_file = "." in path or "last-modified" in response.headers
    for name in {it.lower() for it in response.headers} - IGNORED_HEADERS - (VALIDATORS if is_file else set()):
        if values := header_values(name, response.headers.get_all(name)):
            fields[name] = re.sub(random, "*", ", ".join(sorted(values)))
    if masked and "etag" in fields:
        fields["etag"] = "*"
    return fields
