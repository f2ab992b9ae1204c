"""Generates the schedules of `schedules.py`: a few transactions, and the order of their statements."""

import random
from typing import NamedTuple

# The embedded engine stores `counters` and `tags` by their keys, and the others by rowid.
SCHEMA = """
CREATE TABLE parents (id int PRIMARY KEY, code text UNIQUE, n int NOT NULL);
CREATE TABLE children (id int PRIMARY KEY, parent int REFERENCES parents, n int NOT NULL);
CREATE INDEX ON children (parent);
CREATE TABLE tags (parent int REFERENCES parents ON DELETE CASCADE, tag int, PRIMARY KEY (parent, tag));
CREATE TABLE counters (name text PRIMARY KEY, n int NOT NULL)"""
INITIAL_ROWS = """INSERT INTO parents VALUES (1, 'a', 1), (2, 'b', 2);
INSERT INTO children VALUES (1, 1, 1);
INSERT INTO tags VALUES (2, 1);
INSERT INTO counters VALUES ('a', 1), ('b', 2)"""
RESET = "DELETE FROM tags; DELETE FROM children; DELETE FROM parents; DELETE FROM counters;" + INITIAL_ROWS
CONTENTS = """SELECT 'parents', id, code, n FROM parents
UNION ALL SELECT 'children', id, parent::text, n FROM children
UNION ALL SELECT 'tags', parent, NULL, tag FROM tags
UNION ALL SELECT 'counters', NULL, name, n FROM counters"""

# A keyed statement names each of its rows by a primary key or a unique value.
KEYED = {
    "rows": [
        "SELECT n FROM parents WHERE id = {id}",
        "SELECT code, n FROM parents WHERE id = {id}",
        "SELECT n FROM parents WHERE id = {id} FOR UPDATE",
        "SELECT n FROM parents WHERE id = {id} {lock}",
        "UPDATE parents SET n = {value} WHERE id = {id}",
        "UPDATE parents SET n = n + {value} WHERE id = {id}{returning}",
        "UPDATE parents SET n = {value} WHERE id = {id} AND n < 10{returning}",
        "DELETE FROM parents WHERE id = {id}{returning}",
        "INSERT INTO parents VALUES ({id}, NULL, {value})",
        "INSERT INTO parents VALUES ({id}, NULL, {value}) ON CONFLICT (id) DO UPDATE SET n = parents.n + excluded.n{returning}",
    ],
    "unique values": [
        "SELECT id, n FROM parents WHERE code = '{name}'",
        "SELECT id, n FROM parents WHERE code = '{name}' {lock}",
        "INSERT INTO parents VALUES ({value}, '{name}', {value})",
        "INSERT INTO parents VALUES ({id}, '{name}', {value}) ON CONFLICT DO NOTHING{returning}",
        "INSERT INTO parents VALUES ({value}, '{name}', {value}) ON CONFLICT (code) DO NOTHING",
        "INSERT INTO parents VALUES ({value}, '{name}', {value}) ON CONFLICT (code) DO UPDATE SET n = excluded.n{returning}",
        "UPDATE parents SET code = '{name}' WHERE id = {id}",
        "UPDATE parents SET code = NULL WHERE id = {id}",
        "UPDATE parents SET n = n + {value} WHERE code = '{name}'{returning}",
        "DELETE FROM parents WHERE code = '{name}'{returning}",
    ],
    "foreign keys": [
        "SELECT parent, n FROM children WHERE id = {child}",
        "SELECT n FROM parents WHERE id = {id} {lock}",
        "INSERT INTO children VALUES ({value}, {id}, {value})",
        "INSERT INTO children VALUES ({child}, {id}, {value}) ON CONFLICT (id) DO UPDATE SET parent = excluded.parent",
        "UPDATE children SET parent = {id} WHERE id = {child}",
        "UPDATE children SET n = n + {value} WHERE id = {child}{returning}",
        "DELETE FROM children WHERE id = {child}",
        "INSERT INTO parents VALUES ({id}, NULL, {value})",
        "UPDATE parents SET n = n + {value} WHERE id = {id}",
        "UPDATE parents SET id = {other} WHERE id = {id}",
        "DELETE FROM parents WHERE id = {id}",
    ],
    "join table": [
        "SELECT tag FROM tags WHERE parent = {id} AND tag = {child}",
        "SELECT tag FROM tags WHERE parent = {id} AND tag = {child} {lock}",
        "INSERT INTO tags VALUES ({id}, {child})",
        "INSERT INTO tags VALUES ({id}, {child}) ON CONFLICT DO NOTHING",
        "DELETE FROM tags WHERE parent = {id} AND tag = {child}",
        "SELECT n FROM parents WHERE id = {id} FOR UPDATE",
        "DELETE FROM parents WHERE id = {id}",
    ],
    "string keys": [
        "SELECT n FROM counters WHERE name = '{name}'",
        "SELECT n FROM counters WHERE name = '{name}' {lock}",
        "INSERT INTO counters VALUES ('{name}', {value})",
        "INSERT INTO counters VALUES ('{name}', {value}) ON CONFLICT DO NOTHING",
        "INSERT INTO counters VALUES ('{name}', {value}) ON CONFLICT (name) DO UPDATE SET n = counters.n + excluded.n{returning}",
        "UPDATE counters SET n = n + {value} WHERE name = '{name}'{returning}",
        "UPDATE counters SET n = {value} WHERE name = '{name}' AND n < 10",
        "DELETE FROM counters WHERE name = '{name}'{returning}",
    ],
}
SEARCHING = {
    "rows": [
        "SELECT sum(n) FROM parents",
        "SELECT id, n FROM parents WHERE n < 10 ORDER BY id {lock}",
        "UPDATE parents SET n = n + {value} WHERE n < 10{returning}",
        "UPDATE parents SET n = (SELECT sum(n) FROM parents) WHERE id = {id}{returning}",
    ],
    "unique values": [
        "SELECT id, code FROM parents",
        "UPDATE parents SET code = NULL WHERE n > 1",
        "DELETE FROM parents WHERE n >= 10{returning}",
    ],
    "foreign keys": [
        "SELECT count(*) FROM children WHERE parent = {id}",
        "SELECT c.id, p.n FROM children c JOIN parents p ON p.id = c.parent ORDER BY c.id {lock}",
        "INSERT INTO children SELECT {value}, id, n FROM parents WHERE id = {id}{returning}",
        "UPDATE parents SET n = (SELECT count(*) FROM children WHERE parent = {id}) WHERE id = {id}",
        "DELETE FROM children WHERE parent = {id}{returning}",
    ],
    "join table": ["SELECT parent, tag FROM tags", "DELETE FROM tags WHERE parent = {id}"],
    "string keys": ["SELECT name, n FROM counters", "UPDATE counters SET n = n + {value}{returning}"],
}
LOCKS = ["FOR UPDATE", "FOR UPDATE", "FOR NO KEY UPDATE", "FOR SHARE", "FOR KEY SHARE"]
READ_COMMITTED, SNAPSHOT_LEVELS = "READ COMMITTED", ["REPEATABLE READ", "SERIALIZABLE"]
MAX_TRANSACTIONS, NODES = 3, 3


class Transaction(NamedTuple):
    level: str | None  # None is a single statement in autocommit mode.
    node: int
    has_parameters: bool  # Whether the client sends the constants as parameters.


class Step(NamedTuple):
    transaction: int
    sql: str
    is_keyed: bool = True
    has_savepoint: bool = False  # If so, the transaction continues after a constraint violation.

    def is_plain_read(self):
        return self.sql.startswith("SELECT") and " FOR " not in self.sql


class Schedule(NamedTuple):
    transactions: list[Transaction]
    steps: list[Step]

    def has_snapshot(self, step):
        return self.transactions[step.transaction].level in SNAPSHOT_LEVELS

    def is_keyed_at_read_committed(self):
        return all(step.is_keyed and not self.has_snapshot(step) for step in self.steps)

    def smaller(self):
        """Yields the schedules that lack one transaction, or one statement."""
        for number in {step.transaction for step in self.steps}:
            yield self._replace(steps=[it for it in self.steps if it.transaction != number])
        for index, step in enumerate(self.steps):
            if step.sql not in ("COMMIT", "ROLLBACK"):
                yield self._replace(steps=self.steps[:index] + self.steps[index + 1 :])


def generate(seed, number):
    rng = random.Random(f"{seed}/{number}")
    levels = rng.choice([[READ_COMMITTED]] * 7 + [[it] for it in SNAPSHOT_LEVELS] + [[READ_COMMITTED, *SNAPSHOT_LEVELS]])
    # Few subjects and keys make conflicts likely. No row has the key 3 or 'c' at the start.
    subjects = rng.sample(list(KEYED), rng.choice([1, 1, 2]))
    keys = rng.choices([1, 2, 3], k=rng.choice([1, 2, 3]))
    templates = [(sql, True) for it in subjects for sql in KEYED[it]]
    if rng.random() < 0.4:
        templates += [(sql, False) for it in subjects for sql in SEARCHING[it] * 2]
    # Each statement writes a different value, so that a result shows which writes it includes.
    values = (10 * 2**it for it in range(20))

    def statement(transaction, level):
        template, is_keyed = rng.choice(templates)
        sql = template.format(
            id=rng.choice(keys),
            other=rng.choice([2, 3]),
            child=rng.choice([1, 1, 2]),
            name="abc"[rng.choice(keys) - 1],
            value=next(values),
            lock=rng.choice(LOCKS),
            returning=rng.choice(["", " RETURNING n"]),
        )
        return Step(transaction, sql, is_keyed, bool(level) and sql.startswith("INSERT") and rng.random() < 0.3)

    transactions, programs = [], []
    for index in range(rng.randint(2, MAX_TRANSACTIONS)):
        level = None if index and rng.random() < 0.2 else rng.choice(levels)
        transactions.append(Transaction(level, rng.randrange(NODES), rng.random() < 0.5))
        programs.append([statement(index, level) for _ in range(rng.randint(1, 4) if level else 1)])
        if level:
            programs[-1].append(Step(index, "ROLLBACK" if rng.random() < 0.15 else "COMMIT"))
    turns = [program for program in programs for _ in program]
    rng.shuffle(turns)
    return Schedule(transactions, [program.pop(0) for program in turns])
