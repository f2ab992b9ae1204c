use std::ops::ControlFlow;

use proptest::prelude::*;

use super::*;
use crate::{Formats, Parameters, ResultColumn, RowSink};

/// Every layout of a table, with keys that are not in the first column.
const SCHEMA: &str = "
    CREATE TABLE numbered (v int UNIQUE, k int PRIMARY KEY, n serial);
    CREATE TABLE keyed (v int, k int REFERENCES numbered ON DELETE CASCADE ON UPDATE CASCADE,
        t text DEFAULT '', PRIMARY KEY (t, k));
    CREATE TABLE hidden (gone int, v int, twice int GENERATED ALWAYS AS (v * 2) STORED, t text,
        k numeric PRIMARY KEY);
    INSERT INTO hidden (k) VALUES (1); ALTER TABLE hidden DROP gone, ADD late int DEFAULT 7;
    CREATE TABLE floating (v int, k float8 PRIMARY KEY);
    CREATE TABLE keyless (v int, k int REFERENCES numbered ON DELETE SET NULL, _rowid_ int)";
const TABLES: [&str; 5] = ["numbered", "keyed", "hidden", "floating", "keyless"];

struct Ignore;

impl RowSink for Ignore {
    fn columns(&mut self, _: &[ResultColumn]) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    fn row(&mut self, _: &[u8], _: usize) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}

fn execute(executor: &mut Executor, text: &str) -> Result<(), SqlError> {
    let (none, context) = (Parameters::default(), Context::new("", ""));
    crate::parse(text)?.iter().try_for_each(|it| {
        executor.execute(it, &[], &none, &Formats::default(), &context, &mut Ignore).map(drop)
    })
}

fn source() -> Executor {
    let mut source = Executor::new(Connection::open_in_memory().unwrap()).unwrap();
    source.install().unwrap();
    execute(&mut source, SCHEMA).unwrap();
    // These are compiled before the hook exists.
    TABLES.iter().for_each(|it| execute(&mut source, &format!("DELETE FROM {it}")).unwrap());
    source
}

fn contents(executor: &Executor, table: &str) -> Vec<String> {
    let mut query = executor.connection().prepare(&format!("SELECT * FROM {table}")).unwrap();
    let rows = query.query_map([], |row| Ok(format!("{row:?}"))).unwrap();
    let mut rows: Vec<String> = rows.map(Result::unwrap).collect();
    rows.sort();
    rows
}

fn statement() -> impl Strategy<Value = String> {
    (prop::sample::select(&TABLES[..]), 0..12, 0..5, 0..5).prop_map(
        |(table, kind, a, b)| match kind {
            0 => format!("DELETE FROM {table}"),
            1 => format!("TRUNCATE {table} CASCADE"),
            2 => format!("DELETE FROM {table} WHERE k = {a}"),
            3 | 4 => format!("UPDATE {table} SET k = {b}.0 WHERE k = {a}"),
            5 | 6 => format!("UPDATE {table} SET v = {b} WHERE k >= {a}"),
            _ => format!("INSERT INTO {table} (k, v) VALUES ({a}, {b})"),
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_mirror_equals_its_source_after_each_round(
        rounds in prop::collection::vec(prop::collection::vec(statement(), 0..30), 8),
    ) {
        let (mut source, file) = (source(), tempfile::NamedTempFile::new().unwrap());
        let tracker = source.track_changes().unwrap();
        source.connection().backup("main", file.path(), None::<fn(_)>).unwrap();
        let mut mirror = Mirror::open(file.path(), Arc::clone(&tracker)).unwrap();
        for round in rounds {
            for statement in round {
                if let Err(error) = execute(&mut source, &statement) {
                    prop_assert!(error.message.contains("violates"), "{statement}: {error}");
                }
            }
            let rows = source.take_changes(&tracker).unwrap();
            mirror.update(&source, &rows).unwrap();
            for table in TABLES.into_iter().chain(["_rung_sequences"]) {
                prop_assert_eq!(contents(&mirror.executor, table), contents(&source, table));
            }
        }
    }
}

#[test]
fn only_statements_that_may_invalidate_keys_interrupt_the_tracker() {
    for (statement, interrupts) in [
        ("ALTER TABLE keyless ADD extra int", true),
        ("CREATE INDEX ON keyed (v)", true),
        ("VACUUM FULL", true),
        ("VACUUM ANALYZE", false),
        ("CREATE TABLE IF NOT EXISTS keyless (v int)", false),
    ] {
        let mut source = source();
        let tracker = source.track_changes().unwrap();
        execute(&mut source, statement).unwrap();
        assert_eq!(source.take_changes(&tracker).is_err(), interrupts, "{statement}");
    }
    let tracker = source().track_changes().unwrap();
    assert_eq!(tracker.interruption(), Some(Interruption::Primary));
}

#[test]
fn both_kinds_of_move_send_oid_aliases_by_name() {
    let mut source = source();
    let statements = "CREATE TABLE links (k int PRIMARY KEY, one regclass, many regclass[]);
        INSERT INTO links VALUES (1, 'keyed'::regclass, ARRAY['keyed'::regclass, NULL])";
    execute(&mut source, statements).unwrap();
    let (mut blocking, mut live) = (Vec::new(), Vec::new());
    source.write_script(&mut blocking).unwrap();
    let tracker = source.track_changes().unwrap();
    Mirror { executor: source, tracker }.write_all(&mut live).unwrap();
    for script in [blocking, live].map(|it| String::from_utf8(it).unwrap()) {
        assert!(script.contains("1\tkeyed\t{keyed,NULL}\n"), "{script}");
    }
}
