//! A statement costs what it touches. Work is counted in SQLite's instructions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rung_sql::statistics::{self, Drift, TableStatistics};
use rung_sql::{Executor, Formats, Parameters, parse};
use rusqlite::Connection;
use rusqlite::hooks::{AuthContext, Authorization};

use crate::session::{Rows, Session};

/// A scan takes at least two instructions per row.
const ROWS: u64 = 10_000;
const NEWEST: &str = "SELECT id FROM orders WHERE status = $1 ORDER BY created_at DESC LIMIT 20";

fn run(session: &mut Session, text: &str) {
    let lines = session.answer(text);
    assert!(!lines.iter().any(|line| line.starts_with("ERROR")), "{text}: {lines:?}");
}

fn shop() -> Session {
    let mut session = Session::new();
    let script = include_str!("../../../../../tests/fixtures/orm/shop.sql");
    run(&mut session, &script.replace(":rows", &ROWS.to_string()));
    session
}

fn execute(session: &mut Session, text: &str, values: &[&str]) {
    let values = values.iter().map(|it| Some(it.as_bytes().to_vec().into())).collect();
    let parameters = Parameters { values, ..Parameters::default() };
    let (statement, formats) = (parse(text).unwrap().remove(0), Formats::default());
    let Session { executor, context, .. } = session;
    executor
        .execute(&statement, &[], &parameters, &formats, context, &mut Rows::default())
        .unwrap();
}

fn count_steps(session: &mut Session) -> Arc<AtomicU64> {
    let count = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&count);
    let step = move || counter.fetch_add(1, Relaxed) == u64::MAX;
    session.executor.connection_mut().progress_handler(1, Some(step)).unwrap();
    count
}

fn steps(session: &mut Session, text: &str, values: &[&str]) -> u64 {
    let count = count_steps(session);
    execute(session, text, values);
    count.load(Relaxed)
}

fn value<T: rusqlite::types::FromSql>(session: &Session, query: &str) -> T {
    session.executor.connection().query_row(query, [], |row| row.get(0)).unwrap()
}

#[test]
fn indexed_statements_scan_no_table() {
    let mut session = shop();
    run(
        &mut session,
        "ANALYZE; ALTER TABLE orders ADD parent bigint; CREATE INDEX ON orders (parent)",
    );
    for (text, value) in [
        (NEWEST, "paid"),
        (NEWEST, "pending"),
        (NEWEST, "absent"),
        ("SELECT * FROM orders WHERE user_id = $1 AND status = 'paid' AND parent IS NULL", "7"),
        ("SELECT * FROM orders a JOIN orders b ON b.parent = a.id WHERE a.user_id = $1", "7"),
        ("SELECT * FROM orders WHERE status = ANY ($1)", "{pending,absent}"),
        ("SELECT * FROM orders WHERE reference LIKE 'abc%' AND status = $1", "paid"),
        ("SELECT * FROM orders WHERE reference::text LIKE $1", "abc%"),
        ("SELECT * FROM orders WHERE reference LIKE $1 || '%' ESCAPE '/'", "abc"),
        ("SELECT * FROM orders WHERE reference LIKE $1 ORDER BY id LIMIT 5", "%a%"),
        ("UPDATE orders SET note = '' WHERE reference LIKE $1", "abc%"),
    ] {
        let steps = steps(&mut session, text, &[value]);
        assert!(steps < ROWS, "{text} with {value}: {steps}");
    }

    // The authorizer is called only while a statement is compiled.
    let compiled = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&compiled);
    let authorize = move |_: AuthContext<'_>| {
        counter.fetch_add(1, Relaxed);
        Authorization::Allow
    };
    session.executor.connection_mut().authorizer(Some(authorize)).unwrap();
    let steps = count_steps(&mut session);
    let mut is_planned = |text, value| {
        compiled.store(0, Relaxed);
        execute(&mut session, text, &[value]);
        compiled.load(Relaxed) > 0
    };
    for (text, value) in [("SELECT * FROM orders WHERE user_id = $1", "7"), (NEWEST, "pending")] {
        assert!((0..100).filter(|_| is_planned(text, value)).count() < 30, "{text}");
    }
    // After one expensive execution, the value counts again.
    for scans in [true, false] {
        steps.store(0, Relaxed);
        execute(&mut session, NEWEST, &["paid"]);
        assert_eq!(steps.load(Relaxed) > ROWS, scans);
    }
}

#[test]
fn stored_statistics_reach_other_connections_and_leave_the_catalog_alone() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("db");
    shop().executor.connection().execute("VACUUM INTO ?1", [path.to_str()]).unwrap();
    let [mut writer, mut reader] = [(); 2].map(|()| {
        let mut session = Session::new();
        session.executor = Executor::new(Connection::open(&path).unwrap()).unwrap();
        session
    });
    let sample = |session: &Session| {
        let sample = TableStatistics::sample(session.executor.connection(), "orders").unwrap();
        (sample.drift(session.executor.connection()).unwrap(), sample)
    };
    let version = reader.executor.catalog().unwrap().version;
    for status in ["paid", "sent"] {
        run(&mut writer, &format!("UPDATE orders SET status = '{status}' WHERE status = 'paid'"));
        assert!(steps(&mut reader, NEWEST, &[status]) > ROWS);
        let (drift, sampled) = sample(&reader);
        assert_ne!(drift, Drift::None);
        statistics::store(writer.executor.connection(), &[sampled]).unwrap();
        assert_eq!(sample(&reader).0, Drift::None);
        assert!(steps(&mut reader, NEWEST, &[status]) < ROWS);
    }
    assert_eq!(reader.executor.catalog().unwrap().version, version);
    run(&mut writer, "ALTER TABLE orders RENAME TO sales");
    assert!(steps(&mut writer, &NEWEST.replace("orders", "sales"), &["sent"]) < ROWS);
}

#[test]
fn sampled_counts_are_close_to_those_of_a_full_analysis() {
    let mut session = Session::new();
    run(
        &mut session,
        "CREATE TABLE t (a int, b text, c int, PRIMARY KEY (a, b));
         INSERT INTO t SELECT n % 50, lpad(n::text, 60), n % 3001 FROM generate_series(1, 30000) n;
         CREATE INDEX ON t (c DESC); CREATE INDEX ON t ((c / 10), a) WHERE a < 25;
         CREATE INDEX ON t (repeat(b, 40)) WHERE a = 1; ANALYZE",
    );
    let query = "SELECT group_concat(stat, ' ' ORDER BY idx) FROM sqlite_stat1";
    let sampled: String = value(&session, query);
    session.executor.connection().execute_batch("ANALYZE t").unwrap();
    let exact: String = value(&session, query);
    let [a, b] = [&sampled, &exact].map(|it| it.split(' ').map(|it| it.parse::<u64>().unwrap()));
    assert_eq!(a.clone().count(), b.clone().count());
    assert!(a.zip(b).all(|(a, b)| a.abs_diff(b) <= a.min(b)), "{sampled} against {exact}");
}

#[test]
fn adding_and_dropping_columns_writes_no_rows() {
    for key in ["", ", PRIMARY KEY (a)", ", PRIMARY KEY (a, b)"] {
        let mut session = Session::new();
        session.executor.set_omits_collations(true);
        run(&mut session, &format!("CREATE TABLE t (a int, x int, b int, y int {key})"));
        run(
            &mut session,
            &format!("INSERT INTO t SELECT n, n, n FROM generate_series(1, {ROWS}) n"),
        );
        for change in [
            "DROP x",
            "ADD x text NOT NULL DEFAULT 'a' || 'b'",
            "ADD z timestamptz DEFAULT now()",
            "DROP x, ADD x bool DEFAULT false",
        ] {
            let steps = steps(&mut session, &format!("ALTER TABLE t {change}"), &[]);
            assert!(steps < ROWS, "{change}{key}: {steps}");
            assert_eq!(value::<String>(&session, "PRAGMA integrity_check"), "ok");
        }
        let retained = "SELECT count(_rung_dropped_2) FROM t";
        assert_ne!(value::<i64>(&session, retained), 0);
        run(&mut session, "ALTER TABLE t ADD CHECK (x) NOT VALID; VACUUM FULL");
        assert_eq!(value::<i64>(&session, retained), 0);
        assert!(session.answer("UPDATE t SET x = false")[0].starts_with("ERROR 23514"));
    }
}

#[test]
fn a_limit_ends_the_scan_of_a_query_that_has_sorted_many_rows() {
    let mut session = shop();
    run(&mut session, "ANALYZE");
    let count = count_steps(&mut session);
    let join = "FROM users u JOIN orders o ON u.id = o.user_id WHERE u.name LIKE '%1%'";
    for (columns, rest, ends_early) in [
        ("o.id", "ORDER BY o.created_at DESC LIMIT 5", true),
        ("o.total, o.id", "ORDER BY 1, 2 LIMIT 3 OFFSET 2", true),
        ("o.id", "ORDER BY o.shipped_at LIMIT 5", true),
        ("o.id", "AND o.shipped_at IS NOT NULL ORDER BY o.shipped_at DESC LIMIT 5", true),
        // The start of the index has only some of the result, or none of it.
        ("o.id", "AND o.id + 0 NOT BETWEEN 11 AND 900 ORDER BY o.created_at LIMIT 5", false),
        ("o.id", "AND o.id + 0 > 900 OR o.id + 0 = 800 ORDER BY o.created_at LIMIT 5", false),
        ("o.id", "ORDER BY o.status DESC, o.id LIMIT 5", false),
        ("o.id", "ORDER BY o.shipped_at DESC, o.id LIMIT 5", false),
        ("o.id, count(*) OVER ()", "ORDER BY o.created_at LIMIT 5", false),
    ] {
        let query = format!("SELECT {columns} {join} {rest}");
        let sorted = session.answer(&query);
        assert!(sorted.len() >= 5, "{sorted:?}");
        count.store(0, Relaxed);
        assert_eq!(session.answer(&query), sorted, "{query}");
        assert!(!ends_early || count.load(Relaxed) < ROWS, "{query}: {count:?}");
    }
}
