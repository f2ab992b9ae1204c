"""Seeds for the protocols and files of databases and queues."""

from collections.abc import Iterator
from struct import pack

STATEMENTS = [
    "SELECT n, sum(v) FROM a JOIN c ON c.a = a.id WHERE t LIKE 'x%' GROUP BY n ORDER BY 2 LIMIT 3",
    "INSERT INTO a (n, t) VALUES ($1, $2) ON CONFLICT (n, t) DO UPDATE SET b = true RETURNING id",
    "WITH x AS (SELECT * FROM w) UPDATE a SET j = '{}' WHERE n IN (SELECT n FROM x)",
    "BEGIN; SET LOCAL app.tenant = 1; ALTER TABLE a ADD x int; COMMIT",
    "DO $$BEGIN EXECUTE 'DROP TABLE c'; END$$",
]
# In the order of the types in sql_values.rs.
VALUES = [
    "t", "-32768", "7", "9223372036854775807", "26", "1.5", "1e-300", "-0.0100", "é", "c", "name",
    "\\x00ff", "2024-02-29", "23:59:59.5", "2000-01-01 00:00", "2000-01-01 00:00+05:30",
    "1 day 02:00", '{"a": [1]}', '{"b": null}', "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
]  # fmt: skip


def postgres_message(kind: bytes, body: bytes) -> bytes:
    return kind + pack(">I", len(body) + 4) + body


def amqp_frame(kind: int, body: bytes) -> bytes:
    return pack(">BHI", kind, 1, len(body)) + body + b"\xce"


def store_seeds() -> Iterator[tuple[str, bytes]]:
    """Pairs of a target and an input."""
    for text in map(str.encode, STATEMENTS):
        yield "sql_text", text
        yield "db_wire", postgres_message(b"Q", text + b"\0")
    yield "sql_text", b"(a+)b?\naab"
    batch = {b"P": b"\0SELECT 1\0\0\0", b"B": bytes(8), b"E": bytes(5), b"S": b""}
    yield "db_wire", b"".join(postgres_message(kind, body) for kind, body in batch.items())
    yield "db_wire", postgres_message(b"", b"\0\3\0\0user\0shop\0database\0shop\0\0")
    yield "db_wire", b"n,,n=,r=nonce"
    yield "db_link", b"".join(pack(">IB", 1, kind) + b"\x80" for kind in range(1, 5))

    for index, value in enumerate(VALUES):
        yield "sql_values", bytes([index]) + value.encode()
    # An array of integers, and an integer in binary format.
    yield "sql_values", bytes([82]) + b"{1,NULL}"
    yield "sql_values", bytes([142]) + pack(">i", -1)

    declare = amqp_frame(1, pack(">HHH", 50, 10, 0) + b"\4jobs\2" + bytes(4))
    publish = amqp_frame(1, pack(">HHH", 60, 40, 0) + b"\0\4jobs\0")
    content = amqp_frame(2, pack(">HHQH", 60, 0, 3, 0)) + amqp_frame(3, b"job")
    yield "amqp_wire", declare + publish + content
    yield "amqp_wire", declare + amqp_frame(1, pack(">HHH", 60, 20, 0) + b"\4jobs\1c" + bytes(5))

    # The first byte selects the parser. The targets add the checksums.
    yield "pages_formats", b"\0\2\1" + pack("<QQ", 1, 1)
    yield "pages_formats", b"\1rungpage\1" + bytes(163)
    yield "pages_formats", b"\2rungsnap\1" + bytes(200)
    yield "archive_files", b"\0rungbase\2" + bytes(91)
    end = b"\xff\xff\xff\xffrungaend" + bytes(120)
    yield "archive_files", b"\1" + end
    yield "archive_files", b"\2rungarch\2" + bytes(95) + end
