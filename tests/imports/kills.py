"""Kills and restarts the copy's primary, the control leader or the source in each phase of an import.

    PYTHONPATH=scripts/bench python3 tests/imports/kills.py [primary] [leader] [source] [unreplicated] [POSTGRES_PREFIX]
"""

# test: long, slow; postgres::import_kills
# test: long, slow; postgres::import_kills_18 /opt/pg18

import contextlib
import signal
import sys

import psycopg
from common import Import, error_of, paused, servers
from harness import wait_for
from import_source import Writer, query

SLOW_LOAD = """
    CREATE TABLE slow (n int PRIMARY KEY CHECK (current_setting('port') = '5544' OR pg_sleep(3)::text = ''));
    INSERT INTO slow VALUES (1)
"""
SENDER = "SELECT active_pid FROM pg_replication_slots WHERE active"


class Victim(Import):
    """The database is named after what is killed."""

    def __init__(self, rung, source, name, schema):
        super().__init__(rung, source, name, schema)
        self.ctl("db", "create", name, "--engine", "postgres")
        self.ctl("scale", "replicas", "2")
        self.settle()

    def roles(self):
        status = self.rung.status()
        return status["cluster"]["leader"], next(it for it in status["db"] if it["database"] == self.name)["primary"]

    def settle(self):
        def is_replicated():
            with contextlib.suppress(StopIteration, psycopg.Error):
                standbys = "SELECT FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"
                return len(query(self.superuser(), standbys)) == 2 and all(self.roles())
            return False

        wait_for("three replicas", is_replicated)

    def is_loading(self):
        # Before the load, --replace closes the sessions of the database.
        with contextlib.suppress(StopIteration, psycopg.OperationalError):
            return query(self.superuser(), "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        return False

    def separate(self):
        """Moves the primary away from the leader."""
        self.settle()
        leader, primary = self.roles()
        if leader == primary:
            self.ctl("promote", "n2" if leader == "n1" else "n1", "--database", self.name)
            self.settle()

    def kill(self, phase, hold):
        """`hold` keeps the import in its phase until the kill."""
        leader, primary = self.roles()
        assert self.status()["phase"] == phase, self.status()
        print("killing", self.name, "while", phase, flush=True)
        if self.name == "source":
            self.source.process.send_signal(signal.SIGQUIT)
            hold.close()
            self.source.close()
            self.source.start()
            return
        node = next(it for it in self.rung.nodes if it.name == (leader if self.name == "leader" else primary))
        node.kill()
        hold.close()
        node.start()
        self.settle()

    def wait_for_stream(self):
        self.wait("phase", "following")
        self.separate()
        [(last,)] = query(self.app, "INSERT INTO writes (n) SELECT -2 * count(*) FROM writes RETURNING n")
        wait_for("a replicated row", lambda: query(self.superuser(), f"SELECT FROM writes WHERE n = {last}"))

    def hold(self, phase, stack):
        """Starts a finish that stalls in `phase`."""
        if phase == "preparing":
            stack.enter_context(paused(query(self.app, SENDER)[0][0]))
        elif phase == "fencing":
            stack.enter_context(self.stuck_client())
        else:
            connection = stack.enter_context(contextlib.closing(psycopg.connect(self.superuser())))
            connection.execute("TABLE information_schema.rung_import_triggers")
        self.begin("--finish")
        self.wait("phase", phase)
        wait_for("the fence", lambda: phase == "preparing" or error_of(self.app))


def each_phase(it, hold):
    for phase in "preparing", "fencing", "opening":
        writer = Writer(it.app, 10)
        it.separate()
        it.begin(*it.start, "--replace")
        writer.add(it.url())
        if phase == "preparing":
            wait_for("the load", it.is_loading)
            it.kill("copying", hold)
            it.wait_for_stream()
            it.kill("following", hold)
        it.wait_for_stream()
        it.hold(phase, hold)
        it.kill(phase, hold)
        it.wait("phase", "following", "finished")
        if it.status()["phase"] == "following":
            print("the finish was aborted:", it.status()["failure"])
            assert phase != "opening"
            writer.wait(0)
        it.run("--finish")
        writer.check(it.admin, it.url())
        assert "permission denied" in error_of(it.app)
        query(it.admin, it.status()["undo"] + "BEGIN READ WRITE; TRUNCATE writes, slow; COMMIT")
        it.assert_source_is_as_before()
    it.run(*it.start, "--replace")
    it.wait_for_stream()
    hold.enter_context(paused(query(it.app, SENDER)[0][0]))
    it.begin("--cancel")
    it.wait("phase", "canceling")
    it.kill("canceling", hold)
    it.wait("phase", "canceled")
    it.assert_source_is_as_before()


def started_workers(it):
    return sum(node.log.read_text().count("apply worker") for node in it.rung.nodes)


def unreplicated(it, hold):
    """The source must retain what only the copy's primary has, even if the worker starts again."""
    it.run(*it.start)
    it.wait_for_stream()
    primary, before = it.superuser(), started_workers(it)
    for (pid,) in query(primary, "SELECT pid FROM pg_stat_replication"):
        hold.enter_context(paused(pid))
    query(it.app, "INSERT INTO writes (n) SELECT generate_series(1, 20)")
    restart = "SELECT pg_terminate_backend(pid) FROM pg_stat_subscription JOIN pg_stat_activity USING (pid) WHERE wait_event = 'SyncRep'"
    wait_for("a commit that waits for the replicas", lambda: query(primary, restart), 10)
    wait_for("workers that cannot connect", lambda: started_workers(it) > before + 3, 10)
    it.kill("following", contextlib.ExitStack())
    hold.close()
    it.run("--finish")
    assert sorted(query(it.url(), "TABLE writes")) == sorted(query(it.admin, "TABLE writes"))


if __name__ == "__main__":
    names = ["unreplicated", "primary", "leader", "source"]
    with servers(3) as started:
        for name in [it for it in names if it in sys.argv] or names:
            with contextlib.ExitStack() as held:
                victim = Victim(*started, name, SLOW_LOAD)
                (unreplicated if name == "unreplicated" else each_phase)(victim, held)
            victim.ctl("db", "rm", name, "--without-backup")
            print("ok", name, flush=True)
