"""A cluster and a source for the tests of `ctl db import`."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import psycopg
from harness import BIN, cluster, wait_for
from import_source import Source, query, version

# What an import may change on the source.
TRACES = """
    SELECT slot_name::text FROM pg_replication_slots UNION SELECT pubname FROM pg_publication
    UNION SELECT s::text FROM pg_db_role_setting s
    UNION SELECT aclexplode(coalesce(datacl, acldefault('d', datdba)))::text FROM pg_database
    WHERE datname = current_database() ORDER BY 1
"""


@contextlib.contextmanager
def servers(nodes):
    """An argument that is a path selects the version of PostgreSQL."""
    prefix = next((Path(it) for it in sys.argv[1:] if "/" in it), None)
    if prefix and not prefix.exists():
        print(f"SKIPPED imports: PostgreSQL is not in {prefix}")
        sys.exit()
    with (
        version(prefix) as programs,
        cluster(BIN, nodes) as rung,
        contextlib.closing(Source(programs, rung.folder, f"{rung.network}.2")) as source,
    ):
        try:
            yield rung, source
        except BaseException:
            for log in rung.folder.glob("*.log"):
                lines = [it for it in log.read_text().splitlines() if "import" in it or "ERROR" in it]
                print(log.name, *lines[-12:], sep="\n")
            raise


def error_of(url, sql="SELECT"):
    try:
        query(url, sql)
    except psycopg.Error as error:
        return str(error)
    return ""


class Import:
    """The import of a new database of the source, under the same name."""

    def __init__(self, rung, source, name, schema=""):
        self.rung, self.source, self.name, self.node = rung, source, name, rung.nodes[0]
        self.admin, self.app, self.start = source.url(name), source.url(name, "app"), source.arguments(name)
        source.create(name, schema)
        self.traces = query(self.admin, TRACES)

    def ctl(self, *arguments, codes=(0,)):
        command = [self.rung.folder / "ctl", "--data", self.node.data, *arguments]
        result = subprocess.run(command, input="", capture_output=True, text=True, check=False, timeout=300)
        assert result.returncode in codes, (arguments, result.returncode, result.stdout + result.stderr)
        return result.stdout if "json" in arguments else result.stderr + result.stdout

    def run(self, *arguments, codes=(0,)):
        return self.ctl("db", "import", self.name, *arguments, codes=codes)

    def begin(self, *arguments):
        self.run(*arguments, "--timeout", "1ms", codes=(4,))

    def refuses(self, arguments, *reasons):
        output = self.run(*arguments, codes=(1, 2, 5, 6))
        assert all(it in output for it in reasons), (reasons, output)
        return output

    def status(self):
        return json.loads(self.run("--status", "-o", "json", codes=(0, 1)))

    def wait(self, field, *texts):
        wait_for(f"{texts} as the {field}", lambda: any(it in str(self.status()[field]) for it in texts))

    def url(self, *options):
        return self.node.ctl("db", "url", self.name, *options).strip()

    def reader(self):
        self.ctl("db", "login", "add", self.name, "reports", "--read-only")
        return self.url("--login", "reports")

    def superuser(self):
        """The URL by which the node itself reaches the copy's primary."""
        urls = [f"host={it} user=rung_node application_name=rung dbname={self.name}" for it in self.rung.folder.glob("n*/pg/*/run")]
        return next(it for it in urls if not error_of(it, "SELECT pg_current_wal_lsn()"))

    def assert_source_is_as_before(self):
        assert query(self.admin, TRACES) == self.traces

    @contextlib.contextmanager
    def stuck_client(self):
        """A session of the source that does not exit, which holds up the fence."""
        with contextlib.closing(psycopg.connect(self.app)) as connection, paused(connection.info.backend_pid):
            yield


@contextlib.contextmanager
def paused(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)
