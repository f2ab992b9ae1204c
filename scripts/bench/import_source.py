"""A plain PostgreSQL server to import from, and a writer that checks the switch."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
from harness import wait_for

PASSWORD = "s3cr:e\\t 'of the source"
# The import's login has exactly the rights that the manual lists.
ROLES = f"""
    CREATE ROLE boss; CREATE ROLE app LOGIN;
    CREATE ROLE mover LOGIN REPLICATION BYPASSRLS PASSWORD $${PASSWORD}$$ IN ROLE boss, pg_signal_backend
"""
WRITES = "CREATE TABLE writes (id bigserial PRIMARY KEY, n int UNIQUE); GRANT ALL ON writes, writes_id_seq TO app;"


def query(url: str, sql: str) -> list[Any]:
    with psycopg.connect(url, autocommit=True, connect_timeout=20) as connection:
        cursor = connection.execute(sql.encode())
        return [] if cursor.description is None else cursor.fetchall()


@contextlib.contextmanager
def version(prefix: Path | None) -> Iterator[Path]:
    """Makes new nodes use the PostgreSQL in `prefix`, by default Debian's. Yields its programs."""
    programs = (prefix or max(Path("/usr/lib/postgresql").iterdir())) / "bin"
    major = subprocess.check_output([programs / "postgres", "-V"], text=True).split()[2].split(".")[0]
    with tempfile.TemporaryDirectory() as root:
        Path(root).chmod(0o755)
        (Path(root) / major).symlink_to(programs.parent)
        os.environ["RUNG_POSTGRES_ROOTS"] = root
        yield programs


class Source:
    def __init__(self, programs: Path, folder: Path, host: str) -> None:
        self.programs, self.data, self.host = programs, folder / "source", host
        self.log, self.password_file = folder / "source.log", folder / "password"
        self.password_file.write_text(PASSWORD + "\r\n", encoding="utf-16")
        self.data.mkdir()
        self.prefix = ["setpriv", "--pdeathsig", "QUIT"]
        if os.geteuid() == 0:
            shutil.chown(self.data, "postgres")
            self.prefix += ["--reuid=postgres", "--regid=postgres", "--clear-groups"]
        initdb = [*self.prefix, str(programs / "initdb"), "-N", "-Upostgres", "-Atrust", "--locale=C.UTF-8", "."]
        subprocess.run(initdb, cwd=self.data, check=True, stdout=subprocess.DEVNULL)
        (self.data / "pg_hba.conf").write_text("host all mover all scram-sha-256\nhost all all all trust\n")
        self.start()
        query(self.url("postgres"), ROLES)

    def start(self, *settings: str) -> None:
        command = [*self.prefix, str(self.programs / "postgres"), "-D.", "-h", self.host, "-p5544", "-k", ""]
        defaults = ("wal_level=logical", "max_slot_wal_keep_size=4GB", "max_prepared_transactions=2")
        command += [f"--{it}" for it in defaults + settings]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.data, stderr=log)
        wait_for("the source", lambda: subprocess.call(["pg_isready", "-qd", self.url("postgres")]) == 0)

    def close(self) -> None:
        """Crashes the server: all its processes exit without a checkpoint."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()

    def url(self, database: str, user: str = "postgres") -> str:
        return f"postgres://{user}@{self.host}:5544/{database}"

    def create(self, database: str, schema: str) -> None:
        query(self.url("postgres"), f'CREATE DATABASE "{database}" OWNER boss')
        query(self.url(database), f"SET ROLE boss; {WRITES} {schema}")

    def arguments(self, database: str) -> list[str]:
        return ["--from", self.url(database, "mover"), "--password-file", str(self.password_file)]


class Writer:
    """Tries to insert into the source and into the copy all the time, from one thread for each."""

    def __init__(self, source: str, rate: float) -> None:
        self.interval, self.stopped = 1 / rate, threading.Event()
        # For each side, the start and end times of the acknowledged inserts, by number.
        self.sides: list[dict[int, tuple[float, float]]] = []
        self.threads: list[threading.Thread] = []
        self.conflicts = 0
        self.add(source)

    def add(self, url: str) -> None:
        self.sides.append({})
        self.threads.append(threading.Thread(target=self.write, args=(url, len(self.threads)), daemon=True))
        self.threads[-1].start()

    def write(self, url: str, side: int) -> None:
        number = side
        while not self.stopped.wait(max(0.05, self.interval)):
            try:
                with psycopg.connect(url, autocommit=True, connect_timeout=5) as connection:
                    while not self.stopped.wait(self.interval - time.monotonic() % self.interval):
                        number, began = number + 2, time.monotonic()
                        connection.execute("INSERT INTO writes (n) VALUES (%s)", [number])
                        self.sides[side][number] = (began, time.monotonic())
            except psycopg.Error as error:
                self.conflicts += isinstance(error, psycopg.IntegrityError)

    def wait(self, side: int) -> None:
        count = len(self.sides[side])
        wait_for("further writes", lambda: len(self.sides[side]) > count + 2)

    def check(self, source: str, copy: str) -> float:
        """Stops after the switch, and returns the seconds in which no write was acknowledged."""
        self.wait(1)
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        before, after = self.sides
        rows = set(query(copy, "TABLE writes"))
        assert {n for _, n in rows} >= before.keys() | after.keys(), "acknowledged writes are lost"
        assert {it for it in rows if it[1] % 2 == 0} == set(query(source, "TABLE writes")), "the rows differ"
        assert not self.conflicts, "the sequence was behind"
        last, first = max(before.values()), min(after.values())
        assert last[0] < first[1], "both sides accepted writes"
        return first[1] - last[1]
