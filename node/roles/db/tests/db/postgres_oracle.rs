//! Generated writes, migrations, views, rollbacks and restores run on the embedded engine and on
//! PostgreSQL. Each statement must return the same result, fail on both, or be refused with 0A000,
//! and all tables and views must stay equal. `RUNG_ORACLE_SCALE` multiplies the number of seeds,
//! and `RUNG_ORACLE_SEED` selects one.

mod backup;
mod grammar;

use std::collections::{BTreeMap, BTreeSet};

use crate::client::Client;
use crate::postgres::Postgres;
use crate::shard_oracle::{Case, Counts, execute, seeds};
use crate::sharded::Sharded;
use backup::Backup;
use grammar::Grammar;

/// Steps before the backup, between it and the restore, and after the restore.
const PHASES: [usize; 3] = [50, 30, 30];
const REGEX_STEPS: usize = 150;
const EXPRESSION_STEPS: usize = 60;

type Totals = BTreeMap<&'static str, Counts>;

#[derive(Debug, thiserror::Error)]
#[error("{statement}\n  PostgreSQL: {expected}\n  embedded:   {found}")]
struct Difference {
    statement: String,
    expected: String,
    found: String,
}

struct Oracle<'a> {
    server: &'a Postgres,
    database: &'a Sharded,
    postgres: Client,
    embedded: Client,
    grammar: Grammar,
    totals: &'a mut Totals,
    /// The generated statements that PostgreSQL has run.
    history: Vec<String>,
}

impl Oracle<'_> {
    fn check(&mut self, kind: &'static str, text: &str) -> Result<(), Difference> {
        let (case, counts) = (Case::plain(kind, text), self.totals.entry(kind).or_default());
        let (found, message) = execute(&mut self.embedded, &case);
        let is_refused = found.error.as_deref() == Some("0A000") && kind != "contents";
        // A refusal aborts the transaction, so PostgreSQL gets a failing statement instead.
        let case = if is_refused { Case::plain(kind, "SELECT 1 / 0") } else { case };
        let (expected, expected_message) = execute(&mut self.postgres, &case);
        self.history.extend((kind != "contents").then_some(case.text));
        match (&found.error, &expected.error) {
            _ if is_refused => counts.refused += 1,
            (None, None) if found == expected => counts.same_result += 1,
            // Which of several errors is reported is not defined, but it is never an internal one.
            (Some(state), Some(_)) if !state.starts_with("XX") => counts.same_error += 1,
            _ => {
                return Err(Difference {
                    statement: text.to_owned(),
                    expected: format!("{expected_message} {expected:?}"),
                    found: format!("{message} {found:?}"),
                });
            }
        }
        Ok(())
    }

    fn step(&mut self, rule: &'static str) -> Result<(), Difference> {
        self.grammar.step(rule).iter().try_for_each(|text| self.check(rule, text))
    }

    fn compare_contents(&mut self) -> Result<(), Difference> {
        let names = ["table", "view"].iter().flat_map(|rule| &self.grammar.rules[*rule]);
        let names: BTreeSet<String> = names.cloned().chain(["tickets".to_owned()]).collect();
        names.iter().try_for_each(|name| self.check("contents", &format!("SELECT * FROM {name}")))
    }

    fn phase(&mut self, steps: usize) -> Result<(), Difference> {
        for remaining in (0..steps).rev() {
            let rule = match self.grammar.random.between(1, 100) {
                1..=64 => "write",
                65..=82 => "migration",
                83..=93 => "rollback",
                _ => "sequence",
            };
            self.step(rule)?;
            if remaining % 5 == 0 {
                self.compare_contents()?;
            }
        }
        Ok(())
    }

    fn writes_with_restore(&mut self, shards: usize) -> Result<(), Difference> {
        self.phase(PHASES[0])?;
        let backup = Backup::take(self.database, shards);
        self.postgres.run("CREATE DATABASE backup TEMPLATE live");
        self.history.push("-- backup".to_owned());
        self.step("ticket")?;
        self.phase(PHASES[1])?;

        backup.restore(self.database);
        self.postgres = self.server.client("backup");
        self.history.push("-- restore".to_owned());
        self.step("ticket")?;
        self.compare_contents()?;
        self.phase(PHASES[2])
    }
}

fn compare(shards: usize, scenario: impl Fn(&mut Oracle<'_>) -> Result<(), Difference>) {
    let (server, mut totals, mut failed) = (Postgres::start(), Totals::new(), Vec::new());
    let mut admin = server.client("postgres");
    for seed in seeds() {
        let grammar = Grammar::new(seed * 10 + shards as u64);
        let setup = grammar.rules["setup"].join(";\n");
        let database = Sharded::new(&setup, shards);
        admin.run("CREATE DATABASE live TEMPLATE template0 LC_CTYPE 'C.UTF-8'");
        let (mut postgres, embedded) = (server.client("live"), database.client());
        postgres.run(&setup);
        let (server, database, totals, history) = (&server, &database, &mut totals, vec![setup]);
        let mut oracle = Oracle { server, database, postgres, embedded, grammar, totals, history };
        if let Err(difference) = scenario(&mut oracle) {
            println!("{};\nseed {seed} differs: {difference}\n", oracle.history.join(";\n"));
            failed.push(seed);
        }
        drop(oracle);
        admin.run("DROP DATABASE live WITH (FORCE)");
        admin.run("DROP DATABASE IF EXISTS backup WITH (FORCE)");
    }
    println!("{shards} shards: {totals:?}");
    assert!(failed.is_empty(), "these seeds found a difference: {failed:?}");
    for (kind, counts) in &totals {
        // Neither refusing nor failing everything may pass for agreement.
        assert!(counts.same_result * 2 > counts.refused + counts.same_error, "{kind}: {counts:?}");
        assert!(shards > 1 || counts.same_result > counts.refused * 5, "{kind}: {counts:?}");
    }
}

#[test]
fn one_shard_stores_what_postgresql_stores() {
    compare(1, |oracle| oracle.writes_with_restore(1));
}

#[test]
fn three_shards_store_what_postgresql_stores() {
    compare(3, |oracle| oracle.writes_with_restore(3));
}

#[test]
fn regular_expressions_match_as_in_postgresql() {
    compare(1, |oracle| (0..REGEX_STEPS).try_for_each(|_| oracle.step("regex")));
}

#[test]
fn volatile_functions_are_evaluated_as_often_as_in_postgresql() {
    compare(1, |oracle| (0..EXPRESSION_STEPS).try_for_each(|_| oracle.step("volatile")));
}

#[test]
fn equality_grouping_and_uniqueness_follow_values() {
    compare(1, |oracle| (0..EXPRESSION_STEPS / 2).try_for_each(|_| oracle.step("equality")));
}

#[test]
fn operators_are_parsed_as_in_postgresql() {
    compare(1, |oracle| (0..EXPRESSION_STEPS * 2).try_for_each(|_| oracle.step("operators")));
}
