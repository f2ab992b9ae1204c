//! Online compaction, with a plain SQLite database and its `VACUUM` as the oracle.

use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rung_pages::{Compaction, Options, PagesError};
use rusqlite::Connection;
use rusqlite::types::Value;

use crate::group::{Group, assert_sound, read};

const SCHEMA: &str = "
    CREATE TABLE plain(id INTEGER PRIMARY KEY, v);
    CREATE INDEX by_value ON plain(v);
    CREATE TABLE keyed(id PRIMARY KEY, v) WITHOUT ROWID;
    CREATE TABLE tiny(id PRIMARY KEY) WITHOUT ROWID;
    CREATE VIEW names AS SELECT name, sql FROM sqlite_schema;";

/// Rows whose keys have every length and sign, and whose values have up to `max_bytes`.
fn insert(first: u32, rows: u32, max_bytes: u32) -> String {
    let series = format!(
        "WITH RECURSIVE s(n) AS (SELECT {first} UNION ALL SELECT n + 1 FROM s LIMIT {rows})"
    );
    let row = format!("(n - 300) << n % 50, printf('%d%.*c', n % 97, n * 7919 % {max_bytes}, 'x')");
    format!(
        "{series} REPLACE INTO plain SELECT {row} FROM s;
         {series} REPLACE INTO keyed SELECT {row} FROM s;
         {series} REPLACE INTO tiny SELECT n - 300 FROM s;"
    )
}

fn delete(condition: &str) -> String {
    ["plain", "keyed", "tiny"].map(|it| format!("DELETE FROM {it} WHERE {condition};")).concat()
}

/// A table whose root is at the end of the file, and whose definition may overflow.
fn create(number: usize) -> String {
    let default = "d".repeat(number * 500);
    format!(
        "CREATE TABLE IF NOT EXISTS late{number}(id UNIQUE, v DEFAULT '{default}');
         REPLACE INTO late{number}(id) VALUES (1);"
    )
}

fn contents(connection: &Connection) -> Vec<Value> {
    let mut values = Vec::new();
    for table in ["plain", "keyed", "tiny", "names", "late0", "late11"] {
        let mut select = connection.prepare(&format!("SELECT * FROM {table} ORDER BY 1")).unwrap();
        let (columns, mut rows) = (select.column_count(), select.raw_query());
        while let Some(row) = rows.next().unwrap() {
            values.extend((0..columns).map(|column| row.get_unwrap::<_, Value>(column)));
        }
    }
    values
}

/// Returns the file's size as a multiple of that after a `VACUUM`.
fn compact_under_writes(seed: u64, rows: u32, max_bytes: u32) -> f64 {
    let mut random = StdRng::seed_from_u64(seed);
    let mut group = Group::new(2, Options { checksums: true, ..Options::default() });
    let (mut primary, oracle) = (group.promote(0, 1), Connection::open_in_memory().unwrap());
    let late = String::from_iter((0..12).map(create));
    let setup = [SCHEMA, &insert(0, rows, max_bytes), &late, &delete("abs(id % 1009) % 5 > 1")];
    oracle.execute_batch(&setup.concat()).unwrap();
    group.run(&primary, &setup.concat());

    let mut next = Some(Compaction::default());
    while let Some(progress) = next.clone() {
        let after = group.store(primary.copy).compact(progress, random.random_range(1..80));
        let (after, mut entries) = (after.unwrap(), group.capture(&primary));
        let sql = match random.random_range(0..24) {
            0 => {
                // The step is rolled back.
                primary = group.promote(1 - primary.copy, primary.epoch + 1);
                continue;
            }
            1 => create(random.random_range(1..11)),
            2 => format!("DROP TABLE IF EXISTS late{}", random.random_range(1..11)),
            3..6 => insert(random.random_range(0..rows), 1, max_bytes),
            6..9 => delete(&format!("id % 499 = {}", random.random_range(0..499))),
            _ => String::new(),
        };
        oracle.execute_batch(&sql).unwrap();
        entries.extend(group.execute(&primary, &sql));
        group.commit(entries);
        group.store(random.random_range(0..2)).checkpoint_if_due().unwrap();
        if random.random_ratio(1, 16) {
            assert_sound(group.store(1));
        }
        next = after;
    }
    oracle.execute_batch("VACUUM").unwrap();
    let least: f64 = oracle.query_row("PRAGMA page_count", [], |row| row.get(0)).unwrap();
    let ratio = read::<f64>(group.store(1), "PRAGMA page_count") / least;
    // SQLite must also be able to split and merge the rewritten pages.
    for sql in [String::new(), insert(0, rows / 4, max_bytes), delete("id % 31 != 0")] {
        oracle.execute_batch(&sql).unwrap();
        group.run(&primary, &sql);
        assert_sound(group.store(1));
        assert!(contents(&primary.writer.connection) == contents(&oracle));
    }
    ratio
}

fn cases() -> u32 {
    if std::env::var_os("RUNG_TEST_LONG").is_some() { 20 } else { 1 }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(cases()) })]
    #[test]
    fn a_compaction_keeps_every_row_and_ends_near_the_size_of_a_vacuum(seed: u64) {
        for (rows, max_bytes) in [(12_000, 60), (2_500, 1_200), (600, 13_000)] {
            let ratio = compact_under_writes(seed, rows, max_bytes);
            prop_assert!(ratio < 1.2, "{ratio} with values of up to {max_bytes} bytes");
        }
    }
}

#[test]
fn writes_during_a_compaction_do_not_take_the_last_free_pages() {
    let ratio = compact_under_writes(11_449_952_461_869_475_240, 600, 13_000);
    assert!(ratio < 1.2, "{ratio}");
}

#[test]
fn a_step_refuses_to_overwrite_an_uncaptured_commit() {
    let mut group = Group::new(1, Options::default());
    group.promote(0, 1).writer.connection.execute_batch(SCHEMA).unwrap();
    let step = group.store(0).compact(Compaction::default(), 1);
    assert!(matches!(step, Err(PagesError::Uncaptured)), "{step:?}");
}

#[test]
#[ignore = "long"]
fn a_file_shrinks_across_the_lock_page_at_one_gibibyte() {
    let mut group = Group::new(2, Options::default());
    let primary = group.promote(0, 1);
    let fill = "INSERT INTO t SELECT zeroblob(1 << 20) FROM series WHERE value <= 30";
    let statements = [&["CREATE TABLE t(v)"][..], &[fill; 35], &["DELETE FROM t WHERE rowid % 50"]];
    for sql in statements.concat() {
        let entries = group.execute(&primary, sql);
        group.commit(entries);
    }
    let mut next = Some(Compaction::default());
    while let Some(progress) = next {
        next = group.store(0).compact(progress, 256).unwrap();
        let entries = group.capture(&primary);
        group.commit(entries);
    }
    group.assert_equal();
    assert_sound(group.store(1));
    assert_eq!(read::<i64>(group.store(1), "SELECT sum(v = zeroblob(1 << 20)) FROM t"), 21);
    assert!(read::<i64>(group.store(1), "PRAGMA page_count") < 22 * 256);
}
