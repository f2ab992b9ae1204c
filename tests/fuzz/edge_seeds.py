"""Seeds for the load balancer, the name server and the CDN. seeds.py writes them."""

import struct
from collections.abc import Iterator


def request_heads() -> list[str]:
    host = "Host: a.test\r\n"
    return [
        f"GET / HTTP/1.1\r\n{host}\r\n",
        f"\r\nPOST /a?b=c HTTP/1.1\r\n{host}Content-Length: 3\r\n\r\nabc",
        f"POST /a HTTP/1.1\r\n{host}Transfer-Encoding: chunked\r\nTrailer: x\r\n\r\n",
        "GET http://a.test:80/x HTTP/1.1\r\nHost: a.test:80\r\nConnection: close, X-A\r\nX-A: 1\r\n\r\n",
        f"OPTIONS * HTTP/1.1\r\n{host}Expect: 100-continue\r\nContent-Length: 0\r\n\r\n",
        "GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
        f"GET /ws HTTP/1.1\r\n{host}Connection: Upgrade\r\nUpgrade: websocket\r\nCookie: a=b\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: [::1]:8080\r\nX-Forwarded-For: 1.2.3.4\r\nX_Real_Ip: 1\r\n\r\n",
        f"GET / HTTP/1.1\r\n{host}Content-Length: 1\r\nContent-Length: 1\r\n\r\n",
        f"GET / HTTP/1.1\r\n{host}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        f"GET / HTTP/1.1\r\n{host}A: b\r\n c\r\n\r\n",
        f"GET / HTTP/1.1\r\n{host}A : b\r\n\r\n",
        f"GET / HTTP/1.1\n{host}\r\n",
        f"GET / HTTP/1.1\r\n{host}A: \t b \x80\xff \t\r\nB:\r\n\r\n",
        f"CONNECT a.test:80 HTTP/1.1\r\n{host}\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ]


def response_heads() -> list[bytes]:
    return [
        b"\1HTTP/1.1 200 OK\r\nContent-Length: 5\r\nKeep-Alive: timeout=5, max=9\r\n\r\n",
        b"\1HTTP/1.1 200 \r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n",
        b"\1HTTP/1.0 404 Not Found\r\nConnection: keep-alive\r\nContent-Length: 0\r\n\r\n",
        b"\0HTTP/1.1 304 Not Modified\r\nContent-Length: 77\r\n\r\n",
        b"\1HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
        b"\1HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
        b"\1HTTP/1.1 204\r\n\r\n",
        b"\1HTTP/1.1 99 Low\r\n\r\n",
        b"\1HTTP/1.1 200 \xff\r\nA:\x80\r\n\r\n",
        b"\1HTTP/1.1 200 OK\r\nContent-Length : 5\r\n\r\n",
    ]


def bodies() -> list[bytes]:
    return [
        b"\3\1" + b"5\r\nhello\r\n0\r\n\r\nrest",
        b"\3\4" + b"A;a=b;c=\"d\\\"e\"\r\n0123456789\r\n1\r\nx\r\n0\r\nT: v\r\nU:\r\n\r\n",
        b"\3\7" + b"00000000000000f\r\n",
        b"\3\7" + b"ffffffffffffffff\r\n",
        b"\3\7" + b"1\nx\r\n",
        b"\3\2" + b"0\r\nA: b\r\n",
        b"\0\5hello",
        b"\1\5hello world",
        b"\2\5hello",
    ]


def dns_name(text: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in text.split(".") if label) + b"\0"


def dns_query(
    name: str, kind: int, opt: tuple[int, int, bytes] | None = None, flags: int = 0x0100, klass: int = 1
) -> bytes:
    head = struct.pack(">6H", 0x1234, flags, 1, 0, 0, 0 if opt is None else 1)
    body = dns_name(name) + struct.pack(">2H", kind, klass)
    if opt is not None:
        payload, bits, data = opt
        body += b"\0" + struct.pack(">HHIH", 41, payload, bits, len(data)) + data
    return head + body


def geo_files() -> list[bytes | str]:
    def text(value: str) -> bytes:
        return bytes([0x40 | len(value)]) + value.encode()

    def mapping(**fields: bytes) -> bytes:
        return bytes([0xE0 | len(fields)]) + b"".join(text(key) + value for key, value in fields.items())

    metadata = mapping(
        binary_format_major_version=b"\xa1\2", binary_format_minor_version=b"\xa0", build_epoch=b"\0\2",
        database_type=text("Test"), description=mapping(), ip_version=b"\xa1\4", languages=b"\0\4",
        node_count=b"\xc1\1", record_size=b"\xa1\x18")
    tree = b"\0\0\x11\0\0\1" + bytes(16)
    return [
        tree + mapping(country=mapping(iso_code=text("DE"))) + b"\xab\xcd\xefMaxMind.com" + metadata,
        b"RUNGGEO\1\1EUDE\0\0\0\0\x64\0\x10\2\0\0\5\1\1\0\0",
        "network,site\r\n192.0.2.0/24,a # b\n10.0.0.1 - 10.0.0.9 2001:db8::/32\n10.1.0.0,10.1.0.255\n",
    ]


def dns_queries() -> list[bytes]:
    cookie = struct.pack(">HH", 10, 8) + b"\x24\x64\xc4\xab\xcf\x10\xc9\x57"
    long_cookie = struct.pack(">HH", 10, 24) + b"\x24\x64\xc4\xab\xcf\x10\xc9\x57" + b"\1\0\0\0" + bytes(12)
    subnet = struct.pack(">HHHBB", 8, 7, 1, 24, 0) + b"\x0a\x14\x01"
    keepalive = struct.pack(">HH", 11, 0)
    return [
        dns_query("a.test", 1),
        dns_query("WwW.a.TeSt", 28),
        dns_query("x.p.a.test", 1, (1232, 0x8000, b"")),
        dns_query("a.test", 2, (4096, 0, cookie)),
        dns_query("a.test", 6, (512, 0, subnet + long_cookie + keepalive)),
        dns_query("b.test", 1),
        dns_query("b.test", 255, (100, 0, b"")),
        dns_query("b.test", 2, (1232, 0, subnet)),
        dns_query("ns1.a.test", 1),
        dns_query("a.test", 252),
        dns_query("a.test", 251),
        dns_query("a.test", 1, klass=3),
        dns_query("foreign.example", 1),
        dns_query("a.test", 1, (1232, 1 << 16, b"")),
        dns_query("a.test", 16, (1232, 0, b"\0\x0a\0\x03abc")),
        dns_query("a.test", 1, flags=0x2800),
        dns_query("a.test", 1, flags=0x8180),
        dns_query("a.test", 1, flags=0x0110)[:12] + b"\xc0\x0c\0\1\0\1",
        struct.pack(">6H", 7, 0x100, 2, 0, 0, 0) + (dns_name("a.test") + b"\0\1\0\1") * 2,
        struct.pack(">6H", 7, 0x100, 1, 1, 0, 0) + dns_name("a.test") + b"\0\1\0\1"
        + b"\xc0\x0c\0\1\0\1\0\0\0\5\0\4\x01\2\3\4",
    ]


def cdn_file(body: bytes) -> bytes:
    """A file of the disk tier. Its checksums are zero, because the target ignores them."""
    def string(data: bytes) -> bytes:
        return struct.pack("<Q", len(data)) + data

    lines = b'etag: "v1"\r\nvary: accept\r\ncache-tag: a, b\r\ncontent-type: text/html\r\n'
    metadata = struct.pack("<Q", 1) + string(b"a\0p\0a.test\0/") + string(bytes(4 if body else 0))
    metadata += struct.pack("<Q", 200) + string(b"OK") + string(lines) + struct.pack("<4Q", 0, 60, 0, 3600)
    metadata += struct.pack("<Q", 1) + string(b"accept") + struct.pack("<Q", 1) + string(b"*/*")
    metadata += struct.pack("<Q", 1)
    return body + metadata + struct.pack("<II", len(metadata), 0) + b"rungcdn2"


def cdn_messages() -> Iterator[bytes]:
    """How much later, then fields of a request, its response and another request."""
    responses = [
        "cache-control: public, max-age=60, stale-while-revalidate=60\netag: \"v1\"",
        "cache-control: max-age=60\nvary: accept-encoding, cookie\nage: 5",
        "cache-control: private=\"a, b\", s-maxage=\"9\"",
        "cdn-cache-control: max-age=9\nexpires: 0\nset-cookie: a=1",
        "date: Sun, 06 Nov 2024 08:49:37 GMT\nexpires: Sun, 06 Nov 2044 08:49:37 GMT\nsurrogate-key: a b",
    ]
    requests = ["", "cookie: a=1", "accept-encoding: br;q=0, gzip\nrange: bytes=2-4\nif-range: \"v1\"", "if-none-match: W/\"v1\", *"]
    for later, response in zip((0, 70, 9, 1, 200), responses, strict=True):
        for request in requests:
            yield bytes([later]) + "\0".join([requests[0], response, request]).encode()
