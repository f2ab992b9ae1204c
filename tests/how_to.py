"""Runs the commands of five how-to guides on one cluster, as those pages have them.

RUNG_BIN and the network are as in quick_start.py.
"""

# test: slice; control::how_to

import os
import re
import sys
import unittest

import quick_start

# In this order, because the first needs a cluster with one app, and the last removes that app.
PAGES = ["scale-an-app", "back-up-and-restore", "deploy-an-app", "run-commands", "use-a-database"]
MANIFEST_LINE = r"\[[\w.]+]$|\w+ = "
SQL = 'psql "$(ctl db url photos)" -v ON_ERROR_STOP=1 -Atc'
NEW_RELEASE = "date +%N >examples/notes-python/version && ctl deploy examples/notes-python"
# Values that a reader replaces too, as regular expressions.
PLACEHOLDERS = {
    "/var/backups|/mnt/archive": "$PWD",
    "4711": "$session",
    "2026-11-29T12:00:00Z": "$target",
    r"^/\* cache .*": rf"{SQL} '\g<0>'",
    "^rungd --data d1 (.*)": r"rungd --data $RUNG_DATA \1 >>$RUNG_DATA/rungd.log 2>&1 & echo $! >$pid",
}
# For the start of a command: what its page assumes, and what must be true afterwards.
BEFORE = {
    "ctl db backup": [f"{SQL} \"CREATE TABLE orders (region text, total int); INSERT INTO orders VALUES ('eu', 1)\""],
    "ctl db restore photos /": [f"{SQL} 'DELETE FROM orders'"],
    "ctl db archive photos": ["mkdir photos"],
    "ctl db restore photos --archive": [
        f"{SQL} 'UPDATE orders SET total = 2' && sleep 1 && target=$(date -u +%FT%TZ)",
        f"{SQL} 'DELETE FROM orders' && sleep 2",
    ],
    "ctl releases": [NEW_RELEASE, NEW_RELEASE],
    "ctl env set notes --file": ["echo KEY=only-for-tests >secrets.env"],
    "ctl deploy --env-file": ["cd examples/notes-python && echo MODE=test >.env"],
    "ctl db shell shop -- ": ["ctl db shell shop -- -c 'CREATE TABLE orders (id int)'"],
    "ctl deploy .": ["cd $RUNG_DATA/../build/photos"],
    "rungd ": ["pid=$RUNG_DATA/rungd.pid && kill $(cat $pid) && flock $RUNG_DATA/lock true"],
    "ctl db terminate": [
        "exec 7> >(PGAPPNAME=forgotten psql -q \"$(ctl db url photos)\") && echo 'BEGIN; INSERT INTO orders DEFAULT VALUES;' >&7",
        "until session=$(ctl db top -o json | jq -e '.sessions[]? | select(.application == \"forgotten\").pid'); do sleep 1; done",
    ],
    "ctl db rm reports": ["ctl db create reports"],
}
AFTER = {
    "ctl db restore photos /": [f"{SQL} 'SELECT total FROM orders' | grep -x 1"],
    "psql -v": ["psql \"$(ctl db url photos2)\" -Atc 'SELECT total FROM orders' | grep -x 2"],
    "ctl db terminate": ["exec 7>&-"],
    "ctl env ls": ["test \"$(ctl env ls notes -o name)\" = KEY"],
    "ctl deploy --env-file": ["cd ../.."],
    "ctl run shop -- python manage.py dumpdata": ["grep -q '\"admin\"' dump.json"],
    "rungd ": [f"until ctl db url photos && {SQL} 'SELECT 1'; do sleep 1; done"],
    "ctl app rm photos": ["test \"$(ctl app ls -o name)\" = shop"],
}
quick_start.DIALOGS |= {
    "-- bash": [(r"\$ ", "exit\n")],
    "--ca rung-ca.crt": [("SSL connection.*photos=>", "\\q\n")],
    "ctl db shell shop -- ": [],
    "ctl db shell": [("shop=[>#]", "\\q\n")],
}


class HowTo(quick_start.Pages):
    # Only the fixture is inherited.
    test_the_quick_start = test_the_readme = None

    def run_steps(self, table, command):
        for start in [start for start in table if command.startswith(start)]:
            for step in table.pop(start):
                self.terminal.run(step)

    def test_the_pages(self):
        before, after = dict(BEFORE), dict(AFTER)
        self.terminal.run("scripts/launch.sh demo")
        # PGHOST keeps psql from the machine's own server if `ctl db url` fails.
        self.terminal.run("export RUNG_DATA=$PWD/.rung/n1 PATH=$PWD/target/demo:$PATH PGHOST=$PWD")
        for page in PAGES:
            if page == "run-commands":
                self.init_django_project("ctl init --name shop")
                self.terminal.run("ctl deploy --env-file .env")
            lines = quick_start.commands(f"docs/how-to/{page}.md")
            commands = [line for line in lines if not re.match(MANIFEST_LINE, line)]
            self.assertGreater(len(commands), 5, page)
            for command in commands:
                typed = command
                for placeholder, value in PLACEHOLDERS.items():
                    typed = re.sub(placeholder, value, typed)
                self.run_steps(before, command)
                self.terminal.run(typed)
                self.run_steps(after, command)
        self.assertEqual([*before, *after], [], "the pages no longer have these commands")


if __name__ == "__main__":
    if os.geteuid() == 0 and not os.environ.get("IS_ISOLATED"):
        script = 'ip link set lo up && IS_ISOLATED=1 exec "$@"'
        os.execvp("unshare", ["unshare", "--net", "sh", "-c", script, "-", sys.executable, *sys.argv])
    unittest.main()
