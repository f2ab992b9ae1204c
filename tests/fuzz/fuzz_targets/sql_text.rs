//! Texts of SQL: parsed, analyzed against a small schema, translated and prepared by
//! SQLite. What is accepted is a statement that SQLite understands, and so is what a
//! statement reads of several shards.
#![no_main]

use std::cell::RefCell;

use libfuzzer_sys::fuzz_target;
use rung_sql::sharding::{Given, gathering, route};
use rung_sql::{Context, Executor, Formats, Parameters, ResultColumn, RowSink, parse};

struct Nobody;

impl RowSink for Nobody {
    fn columns(&mut self, _: &[ResultColumn]) -> std::ops::ControlFlow<()> {
        std::ops::ControlFlow::Continue(())
    }

    fn row(&mut self, _: &[u8], _: usize) -> std::ops::ControlFlow<()> {
        std::ops::ControlFlow::Continue(())
    }
}

const SCHEMA: &str = "CREATE TABLE a (id bigserial PRIMARY KEY, n int NOT NULL, t text, \
    v numeric(10,2), f double precision, d date, z timestamptz, b boolean, y bytea, j jsonb, \
    u uuid, l int[], UNIQUE (n, t)); CREATE TABLE c (id int GENERATED ALWAYS AS IDENTITY, \
    a bigint REFERENCES a (id)); CREATE VIEW w AS SELECT n, count(*) AS m FROM a GROUP BY n; \
    COMMENT ON TABLE a IS 'shard key: n'";

fn executor() -> (RefCell<Executor>, Context) {
    let connection = rusqlite::Connection::open_in_memory().expect("a database in memory");
    let mut executor = Executor::new(connection).expect("an executor");
    executor.install().expect("the catalog's tables");
    let context = Context::new("rung", "fuzz");
    for statement in parse(SCHEMA).expect("the schema") {
        let (parameters, formats) = (Parameters::default(), Formats::default());
        let done = executor.execute(&statement, &[], &parameters, &formats, &context, &mut Nobody);
        done.expect("the schema is made");
    }
    (RefCell::new(executor), context)
}

thread_local!(static EXECUTOR: (RefCell<Executor>, Context) = executor());

/// Matches the first line, as a regular expression, against the rest.
fn match_pattern(text: &str) {
    let text = text.replace('\'', "''");
    let Some((pattern, input)) = text.split_once('\n') else { return };
    let query = format!("SELECT regexp_replace('{input}', '{pattern}', '\\1', 'g')");
    let Ok(statements) = parse(&query) else { return };
    EXECUTOR.with(|(executor, context)| {
        let (parameters, formats) = (Parameters::default(), Formats::default());
        let mut executor = executor.borrow_mut();
        let result =
            executor.execute(&statements[0], &[], &parameters, &formats, context, &mut Nobody);
        assert!(!result.is_err_and(|error| error.state.0 == "XX000"), "{query}");
    });
}

fuzz_target!(|text: &str| {
    match_pattern(text);
    let Ok(statements) = parse(text) else { return };
    EXECUTOR.with(|(executor, context)| {
        let catalog = executor.borrow_mut().catalog().expect("the catalog");
        let given = Given { types: &[], parameters: &Parameters::default(), context };
        for statement in &statements {
            // Where it belongs if the database is spread over shards.
            let _ = route(statement, &given, &catalog);
            let plan = gathering(statement, &given, &catalog);
            for gather in plan.map(|plan| plan.tables).unwrap_or_default() {
                parse(&gather.text).expect("what is read of a shard is a statement");
            }
            let described = executor.borrow_mut().describe(statement, &[], context);
            if let Err(error) = described {
                assert!(!error.message.is_empty() && error.state.0.len() == 5, "{error:?}");
                // A text that SQLite does not understand is our mistake.
                assert_ne!(error.state.0, "XX000", "{text:?}: {error:?}");
            }
        }
    });
});
