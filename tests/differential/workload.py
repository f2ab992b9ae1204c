"""Generates sessions whose statements interleave but never block, so results are deterministic.

Statements may fail: errors are compared like rows.
"""

import random
import re

from drivers import Step

# With pooling, an unset custom setting may read as '' instead of NULL, as the manual states.
TENANT = "coalesce(current_setting('app.tenant', true), '')"
SCHEMA = f"""
CREATE TABLE items (t int, id int, n int CONSTRAINT small CHECK (n < 95), label text DEFAULT 'tea',
    at timestamptz DEFAULT '2026-03-01 05:00+09', PRIMARY KEY (t, id));
CREATE TABLE notes (t int PRIMARY KEY, n int);
CREATE TABLE shapes (t int PRIMARY KEY, v int);
CREATE TABLE kinds (id int PRIMARY KEY, n int);
CREATE TABLE events (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int);
CREATE UNLOGGED TABLE hits (n int);
CREATE SCHEMA other;
CREATE TABLE other.events (id serial, n int);
INSERT INTO items SELECT t, id, t * id FROM generate_series(1, 8) t, generate_series(1, 8) id;
INSERT INTO notes SELECT generate_series(1, 8), 0;
INSERT INTO shapes SELECT t, t FROM notes;
INSERT INTO kinds TABLE shapes;
CREATE POLICY own ON notes USING ({TENANT} IN ('', t::text));
CREATE VIEW totals AS SELECT t, sum(n) FROM items GROUP BY t;
CREATE VIEW changing AS SELECT true AS ok;
CREATE FUNCTION record(int) RETURNS int LANGUAGE sql
    AS 'INSERT INTO events (n) VALUES ($1) RETURNING n';
CREATE FUNCTION answer() RETURNS int LANGUAGE sql STABLE AS 'SELECT 0';
"""
STATEFUL_CODE = """
CREATE FUNCTION become(int) RETURNS text LANGUAGE plpgsql
    AS $$ BEGIN RETURN set_config('app.tenant', $1::text, false); END $$;
CREATE FUNCTION hidden() RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN true; END';
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM public.hidden(); RETURN NULL; END';
CREATE VIEW entrance AS SELECT true AS ok;
CREATE TABLE visits (ok boolean);
CREATE TABLE guarded AS SELECT 1 AS n;
CREATE POLICY entered ON guarded USING (true);
ALTER TABLE guarded ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE TABLE prices AS SELECT 0 AS n;
"""
SHARDING = ["reference shop kinds", *(f"key shop {it} t" for it in ("items", "notes", "shapes"))]
# Rows cannot move between shards after this.
ROW_SECURITY = [f"ALTER TABLE notes {it} ROW LEVEL SECURITY" for it in ("ENABLE", "FORCE")]
CONTENTS = [
    f"SELECT * FROM {table} ORDER BY {table}::text"
    for table in ("items", "notes", "shapes", "kinds", "events", "hits")
]

# In templates, <a|b> is a choice, $x a parameter and #x a literal from 1 to RANGES[x].
RANGES = {"t": 8, "i": 30, "n": 99, "k": 3}
READS = [
    "SELECT * FROM items WHERE t = <$t|#t> ORDER BY id",
    "SELECT id, at::text, (n / 7::float8)::text FROM items WHERE t = $t ORDER BY 1",
    "SELECT at::date::text, count(*), sum(n) FROM items GROUP BY 1 ORDER BY 1",
    "SELECT i.id, k.n FROM items i JOIN kinds k USING (id) WHERE t = $t ORDER BY 1",
    "SELECT <*|v> FROM shapes WHERE t = $t",
    "SELECT * FROM <notes|totals|shapes> <WHERE t = $t|ORDER BY t>",
    "SELECT count(*), sum(n) FROM <events|events|hits|scratch>",
    "SELECT <answer()|ok FROM changing|6 / ($k - 1)|* FROM missing|FROM FROM>",
    f"SELECT {TENANT}, current_setting('<TimeZone|search_path|application_name|work_mem>')",
    "<SHOW TimeZone|SHOW transaction_read_only|SELECT current_setting('transaction_read_only')>",
]
INSERT = "INSERT INTO items VALUES ($t, $i, $n)"
UPDATE = "UPDATE items SET n = $n WHERE t = $t AND id = $i"
WRITES = [
    INSERT + "< | ON CONFLICT (t, id) DO UPDATE SET n = excluded.n> RETURNING *",
    UPDATE + " RETURNING at::text",
    "UPDATE <notes|kinds> SET n = n + 1",
    "UPDATE notes SET n = $n WHERE t = $t RETURNING *",
    "WITH gone AS (DELETE FROM items WHERE id = $i RETURNING n) SELECT sum(n) FROM gone",
    "INSERT INTO <events|hits|scratch> (n) VALUES ($n) RETURNING *",
    "SELECT record($n)",
    "SELECT id FROM items WHERE t = $t ORDER BY id FOR UPDATE",
]
# Citus refuses these.
UNSHARDABLE = [
    "UPDATE items SET at = coalesce(at, now()) WHERE t = #t",
    "SELECT count(*) FROM items a JOIN items b USING (n)",
]
SETTINGS = [
    "SET <|LOCAL >TIME ZONE '<Asia/Tokyo|America/Lima|UTC|Nowhere>'",
    "SET <|LOCAL >app.tenant = '#t'",
    "SET <search_path = other, public|extra_float_digits = -#k|work_mem = '#tMB'>",
    "SET application_name = 'app#k'",
    "SELECT set_config('app.tenant', $t::int::text, <true|false>)",
    "SELECT <become($t)|set_config(concat('app.', 'tenant'), '#t', false)>",
    "DO 'BEGIN PERFORM set_config(''TimeZone'', ''Etc/GMT+#t'', false); END'",
    "RESET <ALL|app.tenant|TimeZone|search_path>",
]
LOCKS = [
    "SELECT pg_<try_advisory_xact_lock|try_advisory_lock|advisory_unlock>($k)",
    "SELECT id FROM items WHERE t = $t ORDER BY id FOR UPDATE SKIP LOCKED",
]
STATE = [
    "CREATE TEMP TABLE <scratch|scratch|events> (n int)< | ON COMMIT DROP| ON COMMIT DELETE ROWS>",
    "DECLARE held CURSOR WITH HOLD FOR SELECT t, id, n FROM items ORDER BY t, id",
    "<FETCH 3 FROM held|EXECUTE total(#t)|SELECT pg_listening_channels()>",
    "<LISTEN news|PREPARE total(int) AS SELECT sum(n) FROM items WHERE t = $1>",
]
PINS = r"CREATE TEMP|WITH HOLD|LISTEN news|PREPARE|PERFORM|concat|try_advisory_lock"
RELEASES = ["DISCARD TEMP", "CLOSE ALL", "UNLISTEN *", "SELECT pg_advisory_unlock_all()"]
# After these, many statements fail or need the primary, so the session soon reconnects.
LAST_STATEMENTS = [
    "<DISCARD|DEALLOCATE> ALL",
    "SET default_transaction_<read_only = on|isolation = serializable>",
]
MIGRATIONS = [
    "ALTER TABLE shapes <ADD extra int DEFAULT #n|DROP extra>",
    "ALTER TABLE shapes ALTER v TYPE <int|bigint|real|numeric>",
    "<CREATE INDEX by_n ON items (n)|DROP INDEX by_n|TRUNCATE hits>",
    "CREATE OR REPLACE VIEW public.changing AS SELECT <false|pg_try_advisory_xact_lock(#k)> AS ok",
    "CREATE OR REPLACE FUNCTION public.answer() RETURNS int LANGUAGE sql STABLE AS 'SELECT #n'",
]
BODIES = [
    "NULL",
    "SET <|LOCAL >app.tenant = '#t'",
    "EXECUTE format($$ SET search_path = %I, public $$, '<other|public>')",
    "EXECUTE concat('SE', 'T <work_mem = #t00|app.tenant = #t>')",
    "PERFORM public.become(#t)",
]
EXPRESSION = "<true|public.hidden()|set_config('app.tenant', '#t', false) IS NOT NULL>"
# These hide changes of session state behind the names in CALLERS.
DEFINITIONS = [
    *(
        "CREATE OR REPLACE FUNCTION public.hidden() RETURNS boolean LANGUAGE plpgsql "
        f"AS $_$ BEGIN {body}; RETURN true; END $_$"
        for body in BODIES
    ),
    f"CREATE OR REPLACE VIEW public.entrance AS SELECT {EXPRESSION} AS ok",
    f"ALTER POLICY entered ON guarded USING ({EXPRESSION})",
    f"ALTER TABLE visits ALTER ok SET DEFAULT ({EXPRESSION})",
    "<CREATE TRIGGER t AFTER INSERT ON visits EXECUTE FUNCTION fire()|DROP TRIGGER t ON visits>",
]
CALLERS = ["SELECT hidden()", "TABLE entrance", "TABLE guarded", "INSERT INTO visits DEFAULT VALUES"]
SHADOW = "<CREATE TABLE other.prices AS SELECT #n AS n|DROP TABLE other.prices>"


class Workload:
    def __init__(self, seed, sessions, mode):
        self.random, self.sessions, self.mode = random.Random(seed), sessions, mode

    def step(self, *templates):
        choice, values = self.random.choice, []

        def fill(match):
            value = self.random.randint(1, RANGES[match[2]])
            if match[1] == "#":
                return str(value)
            values.append(value)
            return f"${len(values)}"

        text = re.sub(r"<(.*?)>", lambda it: choice(it[1].split("|")), choice(templates))
        text = re.sub(r"([$#])([a-z])", fill, text)
        return Step(text, values, choice(["query", "query", "prepared" if values else "script"]))

    def steps(self, *templates):
        return [self.step(*templates) for _ in range(self.random.randint(2, 5))]

    def batch(self):
        rows = self.steps(self.random.choice([INSERT, UPDATE]))
        many = Step(rows[0].text, [row.values for row in rows], "many")
        # How much psycopg sends after an error depends on timing, so the INSERT comes last.
        steps = [*self.steps(READS[1], *WRITES[3:5], SETTINGS[4]), self.step(INSERT)]
        steps = self.random.choice([steps, steps, self.steps(*READS[:4])])
        return self.random.choice([many, Step("", steps, "pipeline")])

    def transaction(self, begin, body):
        return [self.step(begin), *body, self.step("<COMMIT|COMMIT|ROLLBACK>")]

    def scenario(self):
        """Returns the steps of one session, and what other sessions may run between them."""
        step, steps, transaction = self.step, self.steps, self.transaction
        work, observers = READS + WRITES + SETTINGS, READS + LOCKS
        weights = {"read": 30, "write": 8, "set": 8, "batch": 6, "transaction": 6, "snapshot": 5}
        weights |= dict.fromkeys(["savepoint", "cursor", "state", "sequence", "script"], 2)
        weights |= {"release": 4, "migration": 3, "other": 2, "code": 6, "reading": 6}
        match self.random.choices(list(weights), weights.values())[0]:
            case "read":
                return steps(*READS) + steps(*READS[:6]), WRITES
            case "write":
                return steps(*WRITES), observers
            case "set":
                return [step(*SETTINGS), *steps(*READS)], SETTINGS
            case "code":
                return [step(*CALLERS), *steps(READS[6]), step(READS[8])], READS
            case "reading":
                return transaction("BEGIN", steps(*READS[:8]) + steps(*READS[:6])), WRITES
            case "batch":
                return [self.batch(), step(READS[2])], observers
            case "transaction":
                return transaction("BEGIN", [*steps(*work, *LOCKS), self.batch()]), observers
            case "snapshot":
                begin = "BEGIN <|ISOLATION LEVEL REPEATABLE READ >READ ONLY"
                body = steps(*READS * 3, *SETTINGS, LOCKS[0], INSERT)
                # The manual promises no snapshot across shards.
                return transaction(begin, body), READS if self.mode == "sharded" else WRITES
            case "savepoint":
                body = [step(*work), step("SAVEPOINT s"), *steps(*work, *STATE)]
                body += [step("<ROLLBACK TO|RELEASE> s"), *steps(*READS)]
                return transaction("BEGIN", body), observers
            case "cursor":
                body = [step("DECLARE c CURSOR FOR SELECT * FROM items ORDER BY t, id")]
                return transaction("BEGIN< | READ ONLY>", body + steps("FETCH #t FROM c")), READS
            case "state":
                return steps(*STATE, *LOCKS) + steps(STATE[2], WRITES[5], READS[6]), observers
            case "sequence":
                body = [step("SELECT nextval('public.events_id_seq')"), step("SELECT lastval()")]
                # With pooling, the manual promises lastval() only within a transaction.
                return transaction("BEGIN", body) if "pooled" in self.mode else body, READS
            case "script":
                parts = steps(*(it.replace("$", "#") for it in work))
                return [Step("; ".join(it.text for it in parts), kind="script")], []
            case "release":
                return [step(it) for it in [*RELEASES, "DEALLOCATE total"]], observers
            case "migration":
                body = [step(*MIGRATIONS), step(READS[4])]
                return self.random.choice([body, transaction("BEGIN", body)]), []
            case _:
                return [step(READS[0])._replace(kind="portal"), step(*UNSHARDABLE)], READS

    def run(self, session, step):
        """Half of the sessions are never pinned, so that pools and replicas get enough work."""
        if session in self.sessions[: len(self.sessions) // 2] or not re.search(PINS, step.text):
            session.run(step)

    def prepare_same_text(self, sessions):
        """Each client's statement refers to the table that it finds when it prepares it."""
        query = Step("SELECT n FROM prices WHERE $1 > 0", [1], "prepared")
        for session in sessions:
            session.reconnect()
            for step in [self.step(SHADOW), Step("SET search_path = other, public"), *[query] * 4]:
                session.run(step)
                session.commit()
            session.reconnect()

    def call_new_definition(self):
        """A policy sees the setting of a function that another node has only just defined."""
        author, caller = self.sessions[0], self.sessions[-1]
        define = "CREATE FUNCTION enter{0}() RETURNS int LANGUAGE sql AS 'SET app.tenant = {0}; SELECT 1'"
        read = caller, "SELECT * FROM notes ORDER BY t"
        for tenant in range(1, 6):
            for session, text in [read, (author, define.format(tenant)), (caller, f"SELECT enter{tenant}()"), read]:
                session.run(Step(text))
                session.commit()
            caller.reconnect()

    def run_scenario(self):
        session, *others = self.random.sample(self.sessions, 3)
        if self.random.random() < 0.06:
            for step in [self.step(*LAST_STATEMENTS), *self.steps(*READS, INSERT)]:
                session.run(step)
                session.commit()
            session.reconnect()
        if self.random.random() < 0.08:
            others[0].run(self.step(*DEFINITIONS))
            others[0].commit()
        if self.random.random() < 0.01:
            self.prepare_same_text([session, *others])
        steps, concurrent = self.scenario()
        for step in steps:
            self.run(session, step)
            if concurrent and self.random.random() < 0.3:
                other = self.random.choice(others)
                self.run(other, self.step(*concurrent))
                other.commit()
        session.commit()
