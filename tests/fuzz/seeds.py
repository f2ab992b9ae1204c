#!/usr/bin/env python3
"""Writes the handwritten seeds of the fuzz targets into corpus/.

Seeds are examples of what each parser accepts, and of what it must refuse for a
reason. Coverage-guided mutation starts from them. Run it again after changing
it; it only adds files.
"""

import hashlib
import io
import json
import os
import struct
import subprocess
import tarfile
import tempfile
import zlib
from collections.abc import Iterator

from edge_seeds import (
    bodies,
    cdn_file,
    cdn_messages,
    dns_queries,
    dns_query,
    geo_files,
    request_heads,
    response_heads,
)
from store_seeds import store_seeds

HERE = os.path.dirname(os.path.abspath(__file__))


def seed(target, *inputs):
    directory = os.path.join(HERE, "corpus", target)
    os.makedirs(directory, exist_ok=True)
    for data in inputs:
        if isinstance(data, str):
            data = data.encode()
        with open(os.path.join(directory, hashlib.sha1(data).hexdigest()), "wb") as file:
            file.write(data)


def pack(value):
    """MessagePack, as rmp-serde writes it with named fields."""
    if value is None:
        return b"\xc0"
    if isinstance(value, bool):
        return b"\xc3" if value else b"\xc2"
    if isinstance(value, int):
        for bits, mark, form in ((8, 0xCC, ">B"), (16, 0xCD, ">H"), (32, 0xCE, ">I"), (64, 0xCF, ">Q")):
            if value < 128:
                return bytes([value])
            if value < 1 << bits:
                return bytes([mark]) + struct.pack(form, value)
    if isinstance(value, str):
        data = value.encode()
        if len(data) < 32:
            return bytes([0xA0 | len(data)]) + data
        return b"\xda" + struct.pack(">H", len(data)) + data
    if isinstance(value, bytes):
        return b"\xc5" + struct.pack(">H", len(value)) + value
    if isinstance(value, (list, tuple)):
        return b"\xdc" + struct.pack(">H", len(value)) + b"".join(map(pack, value))
    if isinstance(value, dict):
        items = b"".join(pack(key) + pack(item) for key, item in value.items())
        return b"\xde" + struct.pack(">H", len(value)) + items
    raise TypeError(type(value))


FAILURE = {"code": "no-quorum", "what": "it was not done", "why": "because", "next": "wait"}


def frame(kind, rest):
    return struct.pack(">IB", 1 + len(rest), kind) + rest


def frames():
    request = frame(0, struct.pack(">QHI", 7, 4, 2500) + b"body")
    answer = frame(1, struct.pack(">Q", 7) + b"answer")
    refused = frame(2, struct.pack(">Q", 7) + pack({"failed": FAILURE}))
    unit = frame(2, struct.pack(">Q", 8) + pack("overloaded"))
    large = frame(2, struct.pack(">Q", 8) + pack({"answer-too-large": {"size": 9, "limit": 8}}))
    post = frame(3, struct.pack(">H", 2) + b"post")
    return [b"\3" + request + answer, b"\7" + refused + post, b"\1" + unit + large, b"\2" + request[:9],
            b"\2" + b"\xff\xff\xff\xff", b"\1" + frame(9, b"")]


def identity(node, name, left=False, v6=False):
    address = bytes(15) + b"\1" if v6 else bytes([127, 0, 0, 10 + node])
    texts = b"".join(bytes([len(text)]) + text for text in (b"east", name))
    return (bytes([left | v6 << 1]) + struct.pack(">Q", node) + b"\3\0" + address
            + struct.pack(">H", 7400) + texts)


def member(node, state):
    return identity(node, b"n%d" % node, left=state == 2, v6=node == 5) + b"\x81\1" + bytes([state])


def packet(tag, extra=b"", updates=()):
    head = b"\1" + identity(2, b"n2") + b"\0" + identity(1, b"n1") + bytes([tag]) + extra
    return head + (struct.pack(">H", len(updates)) + b"".join(updates) if updates else b"")


def packets():
    third = identity(3, b"n3")
    return [
        packet(0, b"\x11", [member(3, 0), member(4, 1), member(5, 2)]),
        packet(1, b"\x11"),
        packet(2, b"\x12" + third),
        packet(3, b"\x12" + third, [member(2, 0)]),
        packet(4, b"\x12" + third),
        packet(5, b"\x12" + third),
        packet(6),
        packet(7, b"", [member(3, 0)]),
        packet(8, b"", [member(1, 1), member(1, 2)]),
        packet(9),
        packet(10),
    ]


def states():
    everyone = [member(2, 0), member(1, 0), member(3, 1), member(4, 2), member(5, 0)]
    return [b"\1" + struct.pack(">H", count) + b"".join(everyone[:count]) for count in (1, 2, 5)]


def messages(items):
    return b"".join(bytes([kind]) + struct.pack(">H", len(data)) + data for kind, data in items)


def position(term, index):
    return {"term": term, "index": index}


BALLOT = {"term": 7, "node": 3, "granted": True}
MEMBERSHIP = {"voters": [[1, 2, 3], [2, 3, 4]], "learners": [5]}


def raft_requests():
    def request(body, entries=b""):
        head = pack({"generation": 1, "group": 0, "request": body})
        return struct.pack(">I", len(head)) + head + entries

    def entry(data, term=7):
        return struct.pack(">QI", term, len(data)) + data

    entries = [b"\0", b"\1hello", b"\2" + pack(MEMBERSHIP)]
    append = {"ballot": BALLOT, "previous": position(6, 41), "commit": position(6, 40), "entries": 3}
    empty = {**append, "previous": None, "commit": None, "entries": 0}
    vote = {"ballot": BALLOT, "last": position(6, 41), "transfer": False}
    raw = [
        request({"Append": append}, b"".join(map(entry, entries))),
        request({"Append": empty}),
        request({"Vote": vote}),
        request({"PreVote": {**vote, "last": None}}),
        request({"Transfer": {"ballot": BALLOT, "to": 2, "last": None}}),
        request({"ReadIndex": {"deadline_ms": 900}}),
    ]
    framed = [b"\1" + bytes([len(item) - 4 & 255]) + item[4:] for item in raw]
    return [b"\0" + item for item in raw] + framed


def snapshots():
    header = pack({"group": 0, "last": position(6, 41), "membership_at": position(1, 1),
                   "membership": MEMBERSHIP})
    empty = pack({"group": 9, "last": None, "membership_at": None,
                  "membership": {"voters": [], "learners": []}})
    return [
        b"\x41" + bytes([len(header)]) + header + b"state " * 40,
        b"\3" + bytes([len(empty)]) + empty,
        b"\0\0RUNGSNAP" + struct.pack(">III", 1, len(empty), 0) + empty,
        b"\0\0RUNGSNAP" + struct.pack(">III", 2, 0, 0),
    ]


def calls():
    call = {"incarnation": 3, "role": "web", "name": "agent", "body": b"\0\xff"}
    return [pack(call), pack({**call, "role": None}), pack({"incarnation": 3, "name": "x", "body": b""}),
            pack({**call, "later": [1, {"a": None}]}), pack([3, "lb", "positional", b"x"])]


MANIFEST = """name = "photos"
domain = "photos.test"

[web]
command = "./photos --port $PORT"
instances = "2..8"
health = "/up?full=1"
allow_public_listen = true
test = "./photos check"
drain_timeout = "90s"

[env]
GREETING = "hello\\n"
COUNT = 3
DEBUG = false
"""


def manifests():
    short = 'name = "a"\ndomain = "A.Test."\n[web]\ncommand = "x"\n'
    return [MANIFEST, short, short + "instances = 3\n", short + "[db]\n", short + 'drain_timeout = "500ms"',
            short + 'env = { A = 1 }\n', short.replace("x", "''"), 'name = 1', short + "[env]\nPORT = 1\n",
            'web.command = """x"""\nname = \'a\'\ndomain = "a"\nenv.B = "\\u00e9"\n']


def tar_of(entries):
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for name, kind, content in entries:
            info = tarfile.TarInfo(name)
            info.type = kind
            info.mode = 0o755
            if kind == tarfile.REGTYPE:
                info.size = len(content)
                archive.addfile(info, io.BytesIO(content))
            else:
                info.linkname = content.decode()
                archive.addfile(info)
    # Python pads to 10 KiB; two blocks of zeros are enough.
    return out.getvalue().rstrip(b"\0").ljust(512, b"\0")


def tar_padded(entries):
    data = tar_of(entries)
    return data + bytes(-len(data) % 512 + 1024)


def zstd_raw(content):
    frame = b"\x28\xb5\x2f\xfd\x00\x50"
    assert len(content) < 1 << 17
    return frame + struct.pack("<I", len(content) << 3 | 1)[:3] + content


def bundles():
    short = b'name = "a"\ndomain = "a.test"\n[web]\ncommand = "x"\n'
    usual = tar_padded([
        ("rung.toml", tarfile.REGTYPE, short),
        ("bin", tarfile.DIRTYPE, b""),
        ("bin/x", tarfile.REGTYPE, b"#!/bin/sh\n"),
        ("bin/y", tarfile.SYMTYPE, b"../bin/x"),
    ])
    long_name = tar_padded([("rung.toml", tarfile.REGTYPE, short), ("d" * 120, tarfile.REGTYPE, b"x")])
    hard = tar_padded([("rung.toml", tarfile.REGTYPE, short), ("h", tarfile.LNKTYPE, b"rung.toml")])
    lists = [
        b"0a\0one\xff5d\0\xff0d/b\0two\xff2d/l\0../a",
        b"5d\0\xff2d/l\0..\xff0d/l/x\0evil",
        b"2l\0d\xff5d\0\xff0l/x\0evil",
        b"2l\0/etc\xff0l/passwd\0evil",
        b"0../x\0evil\xff0a//b\0\xff0./c\0\xff0/abs\0",
        b"0a\0one\xff0a\0two",
        b"0a\0one\xff0a/b\0two",
        b"L\0\0" + b"n" * 130 + b"\xff0n\0long",
        b"K\0\0" + b"t" * 130 + b"\xff2n\0t",
        b"10h\0\xff1h\0rung.toml\xff3c\0\xff4b\0\xff6f\0\xff7o\0\xffxp\0\xffgp\0\xffSs\0",
        b"\x7f0rung.toml\0" + short,
        b"\x7f0x\0y",
        b"\x7f2rung.toml\0x\xff0x\0y",
    ]
    seeds = [b"\0" + zstd_raw(usual), b"\1" + usual, b"\1" + long_name, b"\1" + hard]
    try:
        squeezed = subprocess.run(["zstd", "-q", "-19"], input=usual, capture_output=True, check=True)
        seeds.append(b"\0" + squeezed.stdout)
    except (OSError, subprocess.CalledProcessError):
        pass
    return seeds + [b"\2" + entries for entries in lists]


def q(*numbers):
    return struct.pack(f"<{len(numbers)}Q", *numbers)


def wal_bodies():
    image = (b"\x0b" + q(4) + b"\3" + q(10, 14, 9) + struct.pack("<H", 2)
             + b"\1" + struct.pack("<I", 2) + b"ab" + b"\2" + struct.pack("<I", 0)
             + q(1, 10, 11) + q(2, 12, 14))
    return {
        "batch": b"\1rungwal" + q(4096),
        "entry": b"\2" + q(4, 10, 7) + b"\1hello",
        "copy": b"\3" + q(4, 10, 7) + b"\1hello",
        "truncate": b"\4" + q(4, 10),
        "purge": b"\5" + q(4, 10),
        "meta": b"\6" + q(4) + b"\1vote",
        "drop": b"\7" + q(4),
        "free": b"\x08" + q(1),
        "cleared": b"\x09",
        "manifest": b"\x0a\0",
        "older": b"\x0a\1" + q(1, 5000) + q(1, 5000) + q(2, 6000),
        "image": image,
        "small image": b"\x0b" + q(4) + b"\0" + struct.pack("<H", 0),
        "head end": b"\x0c",
    }


def wal_logs():
    b = wal_bodies()

    def records(*items):
        return b"".join(
            item if isinstance(item, bytes) and item[0] in (5, 6) and len(item) == 2
            else bytes([0, len(item)]) + item
            for item in items
        )

    def raw(data):
        return bytes([7, len(data)]) + data

    batch, next_segment = b"\5\0", b"\6\0"
    entry = [b"\2" + q(4, index, 7) + b"\1x" for index in range(1, 6)]
    image = b"\x0b" + q(4) + b"\1" + q(1, 2) + struct.pack("<H", 0) + q(1, 1, 2)
    first = records(b["manifest"], b["head end"], batch, *entry[:2])
    with_meta = records(b["manifest"], b["head end"], batch, b["meta"], *entry[:3], batch,
                        b"\4" + q(4, 3), b"\5" + q(4, 1), b["cleared"], b["drop"])
    second = records(b"\x0a\0" + q(1, 4096 + 500), image, b["head end"], batch, *entry[2:4], b"\x08" + q(1))
    return [
        first, with_meta, first + next_segment + second,
        first + raw(b"torn"), first + raw(bytes(64)) + records(batch, entry[3]),
        records(b["manifest"], b["small image"], b["copy"], b["head end"], batch),
        records(b["manifest"], b["head end"]), b"", records(b["manifest"]),
        records(b["older"], b["image"], b["head end"], batch),
    ]


def certificate_files():
    """Made by openssl, once: each run would give others."""
    if os.path.isdir(os.path.join(HERE, "corpus", "certificate_files")):
        return []
    with tempfile.TemporaryDirectory() as place:
        def openssl(arguments):
            return subprocess.run(["openssl", *arguments.split()], cwd=place, check=True, capture_output=True).stdout
        openssl("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out crt -subj /CN=a "
                "-addext subjectAltName=DNS:a.test")
        key, key_der = openssl("pkey -in key"), openssl("pkey -in key -outform DER")
        return [openssl("x509 -in crt") + key, openssl("x509 -in crt -outform DER") + key_der,
                key + openssl("crl2pkcs7 -nocrl -certfile crt"), openssl("pkey -in key -aes256 -passout pass:abcd"),
                openssl("pkcs12 -export -in crt -inkey key -passout pass:")]


def certificates():
    """Made by openssl, once: each run would give others."""
    out = []
    if os.path.isdir(os.path.join(HERE, "corpus", "certificate")):
        return out
    with tempfile.TemporaryDirectory() as place:
        key, csr, crt = (os.path.join(place, name) for name in ("key", "csr", "crt"))
        uri = "URI:spiffe://000000000000000a/dc/east/node/000000000000000b"

        def openssl(*arguments):
            subprocess.run(["openssl", *arguments], check=True, capture_output=True)

        try:
            openssl("ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", key)
            openssl("pkcs8", "-topk8", "-nocrypt", "-in", key, "-outform", "DER", "-out", key + ".der")
            openssl("req", "-new", "-key", key, "-subj", "/", "-outform", "DER", "-out", csr)
            openssl("req", "-x509", "-new", "-key", key, "-subj", "/CN=a", "-days", "3650",
                    "-addext", "subjectAltName=" + uri, "-outform", "DER", "-out", crt)
        except (OSError, subprocess.CalledProcessError):
            return out
        read = {}
        for name in (csr, crt, key + ".der"):
            with open(name, "rb") as file:
                read[name] = file.read()
        stored = pack({"version": 1, "key": read[key + ".der"], "certificate": read[crt],
                       "authority": read[crt]})
        out = [b"\0" + read[crt], b"\1" + read[csr], b"\2" + stored, b"\3" + read[key + ".der"]]
    return out


def node_messages():
    mesh = {"V4": [[127, 0, 0, 11], 7400]}
    address = {"V4": [127, 0, 0, 11]}
    joiner = {"secret": bytes(32), "csr": b"csr", "node": 11, "name": "n1", "dc": "east", "mesh": mesh,
              "admin": mesh, "public": address, "pins": {"lb": "include", "web": "exclude"},
              "version": "0.1.0", "now_ms": 1_700_000_000_000}
    record = {"id": 11, "name": "n1", "dc": "east", "mesh": mesh, "admin": mesh, "public": address}
    cluster = {"name": "rung", "id": 10, "created_ms": 5, "ca_certificate": b"ca"}
    manifest = {"name": "a", "domain": "a.test", "web": {
        "command": "x", "instances": {"min": 1, "max": 2}, "drain_timeout_ms": 30000}}
    release = {"digest": bytes(32), "size": 9, "manifest": manifest, "created_ms": 6}
    app = {"name": "a", "releases": {1: release}, "current": 1, "web": 2}
    state = {"format": 1, "index": 3, "cluster": cluster, "nodes": {11: record}, "removed": {12: 2},
             "roles": {"lb": {"want": 2, "owners": {11: 4}}}, "apps": {"a": app},
             "instances": {5: {"id": 5, "app": "a", "release": 1, "env_version": 0, "node": 11,
                               "placed_ms": 7}},
             "operations": {}, "events": [], "audit": [], "next_id": 8}
    change = {"change": {"kind": "scale-web", "app": None, "count": 4}, "dry_run": False, "if_index": 3,
              "requested_by": "me"}

    def proposal(command):
        return {"at_ms": 5, "if_index": None, "by": "me", "command": command}

    typed = [
        (0, {"join": joiner}), (0, {"renew": {"node": 11, "csr": b"csr", "now_ms": 5}}),
        (1, {"cluster": 10, "cluster_name": "rung", "node": 11, "certificate": b"c", "ca_certificate": b"a",
             "peers": [{"node": 12, "mesh": mesh, "incarnation": 2}]}),
        (2, {"admit": joiner}), (2, "tokens"), (2, "barrier"), (2, {"change": change}),
        (2, {"create_token": {"ttl_s": 60, "uses": 1}}), (2, {"revoke_token": {"id": "x", "by": "me"}}),
        (2, {"started": {"node": 11, "incarnation": 2, "mesh": mesh, "admin": mesh, "public": address,
                         "version": "0.1.0"}}),
        (3, {"index": 7}), (4, {"answer": {"index": 7}}), (4, {"refused": FAILURE}),
        (4, {"not_leader": {"leader": 12}}), (5, "leave"), (5, {"open": {"cluster_key": bytes(32)}}),
        (6, {"state": state}), (6, {"leadership": {"voters": [11], "leader": None, "term": 3}}),
        (6, {"delta": {"index": 4, "updates": [{"node": [11, None]}, {"next_id": 9},
                                               {"app": ["a", app]}]}}),
        (7, {"digest": bytes(32)}), (8, {"app": "a"}), (9, FAILURE), (11, state),
        (10, proposal({"set_cordoned": {"node": 11, "on": True}})),
        (10, proposal({"all": [{"drain_instance": {"id": 5}}, {"all": []}]})),
        (10, proposal({"put_release": {"app": "a", "release": 1, "digest": bytes(32), "size": 9,
                                       "manifest": manifest}})),
        (10, proposal({"set_pin": {"node": 11, "role": "lb", "pin": None}})),
        (10, proposal({"note": {"kind": "k", "message": "m", "node": None, "app": None}})),
    ]
    changes = [
        {"kind": "scale-web", "app": None, "count": 4}, {"kind": "deploy", "bundle": "00" * 32},
        {"kind": "rollback", "app": "a", "release": None}, {"kind": "drain", "node": "n1"},
        {"kind": "set-env", "app": "a", "set": {"A": "b"}, "unset": ["C"]},
        {"kind": "move", "role": "web", "node": "n4", "from": "n3"},
        {"kind": "cordon", "node": "n1", "on": True},
    ]
    texts = [(12, {**change, "change": item}) for item in changes]
    texts += [(13, {"ttl_s": 60, "uses": 1, "requested_by": "me"}), (15, FAILURE)]
    return ([bytes([kind]) + pack(value) for kind, value in typed]
            + [bytes([kind]) + json.dumps(value).encode() for kind, value in texts])


def cache_commands() -> Iterator[bytes]:
    """The commands of the comparison with Redis, a few at a time, on keys that exist."""
    with open(os.path.join(HERE, "../../node/roles/cache/tests/resp/templates.rs")) as file:
        templates = [line for part in file.read().split('r#"')[1:] for line in part.split('"#')[0].strip().splitlines()]
    words = {"$v": "10", "$m": "a", "$n": "1", "$e": "9", "$f": "1.5", "$b": "(0", "$x": "[a",
             "$": "$", "$i": "1", "$I": "*", "$j": "-", "$d": "13", "$k": "99", "$u": "km", "$S": "s*"}
    keys = b"SET s 1\r\nHSET h a 1\r\nRPUSH l a b\r\nSADD t a b\r\nZADD z 1 a 2 b\r\n"
    keys += b"XADD r 1 a b\r\nXGROUP CREATE r G 0\r\nPFADD p a\r\nGEOADD g 13 13 a\r\n"
    for first in range(0, len(templates), 8):
        commands = keys
        for template in templates[first:first + 8]:
            parts = [words.get(part, part.removeprefix("$")).encode() for part in template.split(" ")]
            commands += b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in parts)
        yield commands
    yield b"HELLO 3\r\nCLIENT TRACKING ON\r\nGET s\r\nSET s 2\r\nSUBSCRIBE a\r\nPSUBSCRIBE a*\r\nPUBLISH a b\r\nRESET\r\n"
    yield b"INFO\r\nCOMMAND INFO get\r\nCLUSTER SLOTS\r\nCONFIG SET timeout 0\r\nSCAN 0 TYPE set\r\nBLPOP l 0.1\r\n"


def images() -> Iterator[bytes]:
    yield b"\0localhost:5000/acme/shop:1@sha256:" + b"0" * 64
    yield b'\0Bearer realm="https://auth.test/token",service=registry.test'
    yield b"\0name = 'a'\ndomain = 'a.test'\n[web]\nhealth = '/up'\n[env]\nA = 1\n"
    yield b"\x015usr/bin\n2bin usr/bin\n0bin/a x\n1bin/b bin/a\n\n0bin/.wh.a\n0usr/.wh..wh..opq\n3../null"
    layer = tarfile.TarInfo("file").tobuf()
    digest = "sha256:" + hashlib.sha256(layer).hexdigest()
    config = json.dumps({"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": [digest]}})
    members = {"l": layer, "c": config.encode(), "manifest.json": b'[{"Config":"c","Layers":["l"]}]'}
    archive = b"\2"
    for name, content in members.items():
        header = tarfile.TarInfo(name)
        header.size = len(content)
        archive += header.tobuf() + content + bytes(-len(content) % 512)
    yield archive


def main():
    seed("proxy_header", "PROXY TCP4 192.0.2.1 10.0.0.1 1 80\r\n", "PROXY TCP6 ::1 ::2 1 80\r\n", "PROXY UNKNOWN\r\n",
         b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x14" + bytes(12) + b"\x20\0\5\1\0\0\0\0", "192.0.2.9:1, [::1], 10.0.0.2")
    seed("http_request_head", *(text.encode("latin-1") for text in request_heads()))
    seed("http_response_head", *response_heads())
    seed("http_body", *bodies())
    seed("cdn_cache", *cdn_messages())
    seed("cdn_file", cdn_file(b""), cdn_file(b"body"))
    seed("static_request",
         "GET /a/ HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip;q=0.5, br\r\n\r\n",
         "GET /@1/a/%2eenv HTTP/1.1\r\nHost: a\r\nAccept: text/html\r\nRange: bytes=1-\r\n\r\n")
    seed("resp_wire", *cache_commands())
    seed("cache_link", b"".join(bytes([kind, *bytes(7), 1, 0, 0, 0, len(payload)]) + payload
                                for kind, payload in enumerate([b"header", b"PING\r\n", b"", b""], 1)))
    seed("resp_dump", b"\0\xc3\x05\x15\0a\xe0\x0b\0", b"\x01\x02\x01a\xc0\x07", b"\x05\x01\x01a" + bytes(8),
         b"\x0b\x0c\x02\0\0\0\x02\0\0\0\xff\xff\x07\0", b"\x0d\x10" + bytes(10) + b"\0\x01a\x03\xf6\xff",
         b"\x12\x01\x02\x0a" + bytes(6) + b"\x81a\x02\xff",
         b"\x13\x01\x10" + bytes(15) + b"\x01\x1d" + bytes(6) + b"\1\1\0\1\1\1\x81f\2\0\1\2\1\0\1\0\1\x81v\2\4\1\xff"
         b"\1\0\1\0\1\0\0\1\1\1g\0\0\0\0\1\1c" + bytes(9))
    seed("memcached_wire",
         "set a 1 60 2\r\n10\r\nget a b\r\ngets a\r\nincr a 5\r\ndecr a 99 noreply\r\ndelete a\r\n",
         "add a 0 0 1\r\nx\r\nreplace a 0 -1 1\r\ny\r\nappend a 0 0 1\r\nz\r\ncas a 0 0 1 7\r\nw\r\n",
         "touch a 9\r\ngat 9 a\r\ngats 0 a\r\nflush_all 0\r\nversion\r\nstats\r\nverbosity 1\r\nquit\r\n",
         "ms a 2 T60 F1 MS c\r\n10\r\nmg a v t f c k s O1 q\r\nma a D2 N9 J1 MD v\r\nmd YQ== b C1\r\nmn\r\n")
    credential = "app/20130524/rung/s3/aws4_request"
    seed("s3_request",
         f"/app/a%20b?uploadId=1\nhost: files.test\nauthorization: AWS4-HMAC-SHA256 Credential={credential}, "
         "SignedHeaders=host;x-amz-date, Signature=00\nx-amz-date: 20130524T000000Z\n"
         "x-amz-content-sha256: UNSIGNED-PAYLOAD\nrange: bytes=1-5\nif-none-match: W/\"e\"",
         f"/a?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}&X-Amz-Date=20130524T000000Z"
         "&X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature=00&x-amz-checksum-crc32=AAAAAA%3D%3D"
         "\nhost: app.files.test:80\ncontent-encoding: gzip,aws-chunked\nrange: bytes=-5")
    seed("s3_chunked", "3\r\nabc\r\n0\r\nx-amz-checksum-crc32:NSRBwg==\r\n\r\n",
         "1;chunk-signature=00\r\na\r\n0;chunk-signature=00\r\na:b\r\nx-amz-trailer-signature:00\r\n\r\n")
    seed("s3_document", "<Delete><Quiet>true</Quiet><Object><Key>a&amp;&#13;</Key></Object></Delete>",
         "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>e</ETag></Part></CompleteMultipartUpload>",
         "<AccessControlPolicy><AccessControlList><Grant><Grantee><ID>app</ID></Grantee></Grant>"
         "</AccessControlList></AccessControlPolicy>",
         '{"expiration":"2030-01-01T00:00:00Z","conditions":[{"bucket":"app"},["starts-with","$key",""],'
         '["content-length-range",1,"9"]]}')
    seed("dns_zone_file",
         '$ORIGIN a.test.\n$TTL 1h\n@ SOA ns h ( 1 2 3 4 5 )\n MX 10 @\n* A 192.0.2.1\nb ALIAS c.test.\n',
         'a.test 1 IN SOA a. b. 1 2 3 4 5 ; cf_tags=\nk TXT "a\\;\\200" b\n@ CAA 0 issue ";"\n',
         '@ HTTPS 1 . alpn="h3,h2" key7=x\n_s SRV 0 0 0 a_b\nc TYPE1 \\# 4 c0000201\n')
    seed("dns_geo", *geo_files())
    seed("dns_question", *dns_queries())
    tsig = b"\x0bhmac-sha256\0" + struct.pack(">HIHH32xHHH", 0, 1_000_000, 300, 32, 1, 0, 0)
    signed = dns_query("a.test", 252) + b"\1k\0" + struct.pack(">HHIH", 250, 255, 0, len(tsig)) + tsig
    seed("dns_respond", b"\1\0" + signed[:11] + b"\1" + signed[12:])
    seed("dns_respond", *(bytes([n % 8, n]) + query for n, query in enumerate(dns_queries() * 2)))
    seed("redis_record", b"\1\0\0\0\0\1\0\1l\0\3\6\1a\6\1b\0\4\0\1l\7\0\1\0\1s\0\1\0\1v\3\0\1s\x09",
         b"\2" + pack([1, [[7, 30, 0, b"+OK", [30, 0, 2]]], [{"Loaded": b"return 1"}, "Flushed"]]) + b"\6",
         b"\0\0\0\x11" + pack([b"ok", "Closed", 1, None]))
    seed("bucket_message", pack({"app": "a", "identity": 1, "message": {"Query": {"Head": "k"}}}), pack({"Ok": "Done"}))
    seed("mesh_frames", *frames())
    seed("join_answer", b"\0certificate", b"\1" + pack(FAILURE), b"\1" + pack({"code": "internal", "what": ""}), b"\2")
    part = "A" * 43
    seed("join_token", f"rung1.{part}.{part}", f"rung1.{part[1:]}_.{part[1:]}-", f"rung2.{part}.{part}")
    seed("operator_token", f"rungop1.{part}.{part}", f"rungop1.{part[1:]}_.{part}", f"rung1.{part}.{part}")
    uri = "spiffe://000000000000000a/dc/east-1/node/000000000000000b"
    seed("peer_uri", uri, uri + "/", uri.replace("a", "A"), uri.replace("east", ""), "spiffe://")
    seed("certificate", *certificates())
    seed("certificate_files", *certificate_files())
    seed("stream_header", q(5)[::-1] + b"\0", q(5)[::-1] + b"\1", q(5)[::-1] + b"\2", q(5))
    seed("fastcgi_response", b"\1\6\0\1\0\x11\0\0Status: 404\r\n\r\nno\1\3\0\1\0\0\0\0",
         b"\1\7\0\1\0\1\1\0e\0\1\6\0\1\0\4\0\0Loca\1\6\0\1\0\x09\0\0tion: /\n\n")
    seed("home_page", "HTTP/1.1 200 OK\r\n\r\n<base href=/b/><script src='../a.js'>SQLSTATE[")
    seed("htaccess", "a.db\n<Files ~ '^(?!b).*db$'>\nRequire all denied\n</Files>\n")
    seed("file_metadata", b"a\n33188\n1000.25", b"d/\n40755\n7")
    seed("membership_packet", *packets())
    seed("membership_state", *states())
    seed("membership_swim", messages([(4, packet) for packet in packets()]),
         messages([(2, states()[2]), (40, packets()[0]), (80, packets()[8]), (255, packets()[1])]),
         messages([(3, states()[2]), (0, packets()[8]), (255, b""), (255, b""), (255, packets()[2])]))
    seed("raft_request", *raft_requests())
    seed("raft_entry", b"\0", b"\0\0", b"\1hello", b"\2" + pack(MEMBERSHIP), b"\3",
         b"\2" + pack({"voters": [], "learners": []}))
    seed("raft_snapshot", *snapshots())
    seed("actor_call", *calls())
    seed("manifest", *manifests())
    seed("bundle", *bundles())
    seed("image", *images())
    seed("backup_files", b"\x40\0\1", "AWS_ACCESS_KEY_ID=a\nexport AWS_SECRET_ACCESS_KEY='b'\n",
         "Access key ID,Secret access key\r\na,b\r\n", "# key\nAGE-SECRET-KEY-1QQQ\n",
         f"age-encryption.org/v1\n-> X25519 {'C' * 42}A\n{'A' * 43}\n-> x\n\n--- {'A' * 43}\n{'x' * 32}")
    seed("backup_listing", "".join(f"0000000000001-1/{name}\n" for name in [
        "base/0000000000001.tar.zst", f"base/0000000000001-{0:016X}-00000001-{9:016X}-5.json",
        f"wal/00000001-{0:016X}-{12:016X}-0.zst", f"wal/00000002-{10:016X}-{20:016X}-7.zst", "wal/00000002.history"]))
    seed("s3_responses", "<Error><Code>SlowDown</Code><Message>a &amp; b</Message></Error>",
         "<ListBucketResult><EncodingType>url</EncodingType><IsTruncated>true</IsTruncated>"
         "<NextContinuationToken>t</NextContinuationToken><Contents><Key>a+%2B</Key><Size>1</Size></Contents>"
         "<CommonPrefixes><Prefix>b/</Prefix></CommonPrefixes></ListBucketResult>",
         "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>",
         " <?xml version='1.0'?><CompleteMultipartUploadResult/>")
    seed("database_import", "postgres://a%40b@[::1]:5/shop?sslmode=require",
         'ALTER TABLE t OWNER TO "A"; CREATE POLICY p ON t TO a, b USING (true); GRANT ALL ON t TO a;')
    seed("redis_reply", "rediss://me:a%20b@[::1]:7000/3", "*3\r\n$1\r\n0\r\n$-1\r\n-ERR no\r\n",
         "*4 +entries *1 *2 +1-1 *2 +a +b +groups *1 *2 +pending *1 *1 +2-1 ".replace(" ", "\r\n"))
    seed("wal_record", *wal_bodies().values())
    batch = b"\1rungwal" + q(4096)
    seed("wal_segment", b"\1\0\x10" + bytes(64) + batch, b"\2\x01\x08" + b"rungwal" * 9, b"\0\0\0",
         b"\1\0\0" + struct.pack("<IIQ", 0, 16, 3) + batch)
    seed("wal_recovery", *wal_logs())
    seed("admin_query", "since=7&follow=true", "app=a%20b&lines=100", "token=%e2%9c%93", "since=%zz",
         "since=1&since=2", "other=1", "&&follow", "app=%00", "lines=-1")
    seed("settings_file",
         'name = "n1"\ndc = "east"\nbind = "127.0.0.11"\npublic = "::1"\nport_offset = 100\n'
         'roles = "lb,dns"\ncluster = "rung"\n', "auto", "lb, dns,web", 'port_offset = -1', "other = 1")
    frame = b"\1\0\1\0\x90\x4e\2n1\x0ahttp\0app\0a\6\x14\0\x0a"
    seed("history_frame", frame, b"RH" + struct.pack("<II", len(frame), zlib.crc32(frame)) + frame,
         'rung_lb_release_requests_total{app="a\\n",release="1",status="5xx"} 7\nrung_host_cpu_busy 0.5\n')
    seed("duration", "500ms", "90", "10min", "1h", "366d", "18446744073709551615s", "1.5s")
    seed("node_messages", *node_messages())
    for target, data in store_seeds():
        seed(target, data)


if __name__ == "__main__":
    main()
