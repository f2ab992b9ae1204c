"""The manual's backlog queries count as many waiting jobs as their libraries can fetch."""

# test: long; workers::backlog_queries

import os
import subprocess
import unittest

from main import PG_BOSS, PROCRASTINATE, PYTHON, ROOT, Shop

# Each program prints the query's count and then the library's, for each of its cases.
PG_BOSS_PROGRAM = """
const boss = new (require('pg-boss').PgBoss)(process.env.DATABASE_URL)
async function compare() {
  const {rows} = await boss.getDb().executeSql(process.env.QUERY)
  console.log(`${rows[0].waiting} ${(await boss.fetch('mail', {batchSize: 100})).length}`)
}
boss.start().then(async () => {
  await boss.createQueue('mail')
  await boss.flow([{ref: 'parent', name: 'mail'}, {ref: 'child', name: 'mail', dependsOn: ['parent']}])
  await boss.pauseQueue('mail')
  await compare()
  await boss.resumeQueue('mail')
  await compare()
  process.exit()
})
"""
PROCRASTINATE_PROGRAM = """
import os, procrastinate, psycopg
url = os.environ["DATABASE_URL"]
with procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url)).open() as app:
    app.schema_manager.apply_schema()
    for lock in (None, None, "a", "a", "a", "b"):
        app.configure_task("job", lock=lock).defer()
sql = psycopg.connect(url, autocommit=True).execute
for _ in range(2):
    waiting = sql(os.environ["QUERY"]).fetchone()[0]
    fetched = iter(lambda: sql("SELECT id FROM procrastinate_fetch_job_v2(NULL, NULL)").fetchone()[0], None)
    print(waiting, len(list(fetched)))
"""


class Queries(Shop):
    def test_paused_blocked_and_locked_jobs_are_not_waiting(self):
        self.start(nodes=1)
        self.deploy("[db]\nengine = 'postgres'\n[worker.idle]\ncommand = 'true'\ninstances = 0")
        variables = {"DATABASE_URL": self.url("db"), "PYTHONPATH": "python"}
        variables["PATH"] = os.environ["PATH"]
        for command, setting, expected in [
            (["node", "-e", PG_BOSS_PROGRAM], PG_BOSS, ["0 0", "1 1"]),
            ([PYTHON, "-c", PROCRASTINATE_PROGRAM], PROCRASTINATE, ["4 4", "0 0"]),
        ]:
            variables["QUERY"] = setting.split('"""')[1]
            folder = ROOT / "target/test-clients/jobs"
            output = subprocess.check_output(command, cwd=folder, env=variables, text=True, timeout=300)
            self.assertEqual(output.splitlines(), expected)


if __name__ == "__main__":
    unittest.main()
