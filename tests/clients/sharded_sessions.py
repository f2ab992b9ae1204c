"""Prints the results of sessions that must not change when the database is sharded."""

import asyncio
import contextlib
import sys

import asyncpg
import psycopg

URL, STEP = sys.argv[1:]
SCHEMA = f"""
CREATE TABLE notes (t int PRIMARY KEY, at timestamptz DEFAULT '2026-03-01 05:00+09');
CREATE TABLE items (t int REFERENCES notes INITIALLY DEFERRED, n int NOT NULL CHECK (n > 0),
    CONSTRAINT {"long" * 15} UNIQUE (t, n));
CREATE TABLE items_202601 (t int NOT NULL);
INSERT INTO notes SELECT generate_series(1, 8);
CREATE POLICY own ON notes USING (coalesce(current_setting('app.t', true), '') IN ('', t::text));
CREATE FUNCTION enter(t text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.t', t, false)$$;
CREATE FUNCTION login() RETURNS text RETURN enter('1');
CREATE PROCEDURE purge() LANGUAGE plpgsql AS $$BEGIN DELETE FROM items; COMMIT; END$$;
CREATE PROCEDURE fill() LANGUAGE sql AS $$INSERT INTO items SELECT t, 9 FROM notes$$"""
DISTRIBUTE = """SET citus.shard_count = 4;
SELECT create_distributed_table('notes', 't'); SELECT create_distributed_table('items', 't')"""
READ = "SELECT t, at::text FROM notes ORDER BY t"
ITEMS = "SELECT * FROM items ORDER BY t, n"
INSERTS = [f"INSERT INTO items VALUES ({t}, 1)" for t in range(1, 9)]
SET = "SET app.t = 2"
# A list within a session is a pipeline, and a tuple has parameters.
SESSIONS = [
    [[*INSERTS, "INSERT INTO items VALUES (1, 0)"], ITEMS, INSERTS, ITEMS, *INSERTS],
    [[*INSERTS[:4], "COMMIT", *INSERTS[4:], "SELECT 1 / 0"], ITEMS],
    [[*INSERTS, "BEGIN"], "ROLLBACK", ITEMS, ["VACUUM items"], ["CALL purge()"]],
    [SET, READ, "BEGIN", "RESET ALL", READ, "ROLLBACK", READ, "DISCARD ALL", READ],
    [
        SET,
        "BEGIN",
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        READ,
        "COMMIT AND CHAIN",
        READ,
    ],
    [
        "BEGIN",
        "SAVEPOINT s",
        "SET LOCAL app.t = 3",
        READ,
        "oops",
        READ,
        "ROLLBACK TO s",
        READ,
    ],
    ["BEGIN", "SAVEPOINT s", SET, "TABLE items_202601", "RELEASE s", READ],
    [
        f"{INSERTS[1]}; SET LOCAL TIME ZONE 'Asia/Tokyo'; {READ}; {SET}; {READ}",
        READ,
        ITEMS,
    ],
    [f"{SET}; SELECT 'é' FROM notes; SELECT oops FROM notes", READ],
    [[("SELECT set_config(%s, %s, true)", "app.t", "4"), READ], READ],
    ["SELECT set_config('app' || '.t', '5', false)", READ],
    [
        "SELECT enter('6')",
        READ,
        "DO $$BEGIN SET app.t = 7; END$$",
        READ,
        "SELECT login()",
        READ,
    ],
    [SET, "CALL fill()", ITEMS, "VACUUM items", "INSERT INTO notes VALUES (9)"],
    [SET, "DO $$BEGIN CALL fill(); END$$", ITEMS, "RESET ALL", "CALL purge()"],
    [SET, "CREATE INDEX i ON items (n)", "DROP INDEX CONCURRENTLY i", "LOCK items"],
    [
        "SET search_path = 'a,b', public",
        "SELECT current_setting('search_path') FROM notes",
    ],
    [
        SET,
        *(
            f"INSERT INTO items VALUES ({t}, {n})"
            for t in range(9, 15)
            for n in (0, 1, "NULL")
        ),
    ],
    ["INSERT INTO items_202601 VALUES (NULL)", SET, f"{READ} -- {'x' * 3_000_000}"],
    ["ALTER DATABASE shop SET timezone = 'America/Lima'"],
]


def send(connection, request):
    is_batch = isinstance(request, list)
    try:
        with connection.pipeline() if is_batch else contextlib.nullcontext():
            for it in request if is_batch else [request]:
                cursor = connection.execute(
                    *([it] if isinstance(it, str) else [it[0], it[1:]])
                )
        return [
            (it.statusmessage, it.description and it.fetchall())
            for it in cursor.results()
        ]
    except psycopg.Error as error:
        fields = (
            "sqlstate message_primary message_detail statement_position schema_name"
        )
        fields += " table_name column_name constraint_name"
        return [getattr(error.diag, field) for field in fields.split()]


async def with_asyncpg(settings):
    connection = await asyncpg.connect(URL, server_settings=settings)
    print(await connection.fetch(READ))
    for last in (0, 999):
        rows = [(t, n) for t in range(1, 9) for n in range(1, 100)] + [(1, last)]
        for write in (
            connection.executemany("INSERT INTO items VALUES ($1, $2)", rows),
            connection.copy_records_to_table("items", records=rows),
        ):
            with contextlib.suppress(asyncpg.CheckViolationError):
                await write
            print(await connection.execute("DELETE FROM items"))
    await connection.close()


async def deadlock(other):
    """Two transactions lock two rows in opposite orders. Prints the error of the victim."""
    lock = "UPDATE notes SET at = at WHERE t = $1"

    async def finish(connection, key):
        try:
            await connection.execute(lock, key)
        except asyncpg.PostgresError as error:
            print(other, error.sqlstate)
        await connection.close()

    first, second = [await asyncpg.connect(URL) for _ in range(2)]
    for connection, key in ((first, 1), (second, other)):
        await connection.execute("BEGIN")
        await connection.execute(lock, key)
    await asyncio.gather(finish(first, other), finish(second, 1))


if STEP == "deadlock":
    # One key of each other partition, so that some are on another server.
    for key in (2, 3, 6):
        asyncio.run(deadlock(key))
    sys.exit()
admin = psycopg.connect(URL, autocommit=True)
if STEP != "run":
    admin.execute(SCHEMA if STEP == "create" else DISTRIBUTE)
    sys.exit()
admin.execute("ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
for number, session in enumerate(SESSIONS):
    with psycopg.connect(URL, autocommit=True) as client:
        for request in session:
            print(
                number,
                str(request)[:60],
                send(client, request),
                client.info.transaction_status,
            )
    admin.execute("DELETE FROM items")
for settings in ({}, {"app.t": "8", "timezone": "Asia/Tokyo"}):
    asyncio.run(with_asyncpg(settings))
admin.execute("ALTER DATABASE shop RESET timezone")
admin.execute("ALTER TABLE notes NO FORCE ROW LEVEL SECURITY")
