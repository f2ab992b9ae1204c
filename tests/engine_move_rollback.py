"""Makes moves to PostgreSQL fail in their pause, and checks that the embedded database serves again.

    PYTHONPATH=scripts/bench python3 tests/engine_move_rollback.py
"""

# test: long; postgres::engine_move_faults_in_the_pause

import contextlib
import json
import os
import re
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait

import psycopg
from harness import BIN, cluster, wait_for

CONSENT = ["--accept-data-loss", "--confirm-fenced"]


def ctl(rung, *arguments):
    return [rung.folder / "ctl", "--data", rung.nodes[0].data, *arguments]


def show(rung, operation):
    # The exit status is that of the operation.
    result = subprocess.run(ctl(rung, "op", "show", operation, "-o", "json"), capture_output=True, check=False)
    return json.loads(result.stdout or "{}")


def move_until_pause(rung, db):
    """Returns the operation. The reads of the open transaction on `db` delay its fence."""

    def follow():
        command, output = ctl(rung, "db", "move-engine", "shop", "--to", "postgres"), ""
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            for line in process.stdout:
                output += line
                if "pause new transactions" in line:
                    process.kill()
                    return re.search(r"operation (\d+): move", output)[1]
        raise AssertionError(output)

    with ThreadPoolExecutor() as pool:
        operation = pool.submit(follow)
        while wait([operation], 0.01).not_done:
            db.execute("TABLE t")
        return operation.result()


def is_fenced(db):
    try:
        db.execute("TABLE t")
    except psycopg.errors.AdminShutdown:
        return True
    return False


def the_pause_ends_while_a_transaction_holds_the_writer(rung, url):
    with psycopg.connect(url, options="-c rung.optimistic=off") as db:
        operation = move_until_pause(rung, db)

        def has_resumed():
            db.execute("UPDATE t SET n = 2")
            steps = show(rung, operation).get("steps", [])
            return any("resume transactions" in it["name"] and it["state"] == "done" for it in steps)

        wait_for("the end of the pause", has_resumed)
        with psycopg.connect(url) as reader:
            assert reader.execute("TABLE t").fetchall() == [(1,)]
    wait_for("the rollback", lambda: show(rung, operation).get("result") == "rolled back")


def a_recovered_database_loses_its_fence(rung, url):
    with contextlib.closing(psycopg.connect(url)) as db, contextlib.ExitStack() as stopped:
        operation = move_until_pause(rung, db)
        # The last round cannot connect, so the move stays between its fence and its switch.
        for file in rung.folder.rglob("postmaster.pid"):
            server = int(file.read_text().split()[0])
            os.kill(server, signal.SIGSTOP)
            stopped.callback(os.kill, server, signal.SIGCONT)
        wait_for("the fence", lambda: is_fenced(db))
        for node in rung.nodes[1:]:
            node.process.send_signal(signal.SIGSTOP)
    for node in rung.nodes[1:]:
        node.kill()
    wait_for("the control group", lambda: rung.ctl("recover", *CONSENT))
    for node in rung.nodes[1:]:
        wait_for("the removal", lambda name=node.name: rung.ctl("node", "rm", name, *CONSENT))
    # Otherwise the rollback would wait ten minutes for the nodes that gossip remembers.
    rung.nodes[0].stop()
    rung.nodes[0].start()
    wait_for("the end of the move", lambda: show(rung, operation).get("finished_ms"))
    assert show(rung, operation)["state"] == "failed"
    rung.ctl("db", "recover", "shop", *CONSENT)

    def accepts_writes():
        with contextlib.suppress(psycopg.OperationalError), psycopg.connect(url, autocommit=True) as db:
            return db.execute("UPDATE t SET n = n RETURNING n").fetchall() == [(2,)]
        return False

    wait_for("a write", accepts_writes)


def main():
    with cluster(BIN, nodes=3) as rung:
        rung.ctl("db", "create", "shop")
        rung.ctl("scale", "replicas", "2")
        url = rung.ctl("db", "url", "shop").strip()
        with psycopg.connect(url) as db:
            db.execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        for test in (the_pause_ends_while_a_transaction_holds_the_writer, a_recovered_database_loses_its_fence):
            wait_for("the replicas", lambda: rung.ctl("can-lose", "1"))
            test(rung, url)
            print(f"{test.__name__}: ok", flush=True)


if __name__ == "__main__":
    main()
