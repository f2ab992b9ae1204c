//! Planner statistics, stored in SQLite's own tables and therefore replicated with the data.
//!
//! SQLite's `ANALYZE` needs the writer, and reads either all of an index or only its start. This
//! module reads a bounded number of pages from all over each index, on any connection. Storing the
//! result changes neither Rung's catalog nor its version.

mod btree;
mod estimate;

use std::ffi::CStr;
use std::sync::atomic::{AtomicPtr, Ordering};

use rusqlite::{Connection, OptionalExtension, params};

use crate::SqlError;
use crate::catalog_store::store_error;
use estimate::{Bound, Estimate, LARGE_ROWS, estimate, joined};

/// The statistics of a table and its indexes.
#[derive(Debug)]
pub struct TableStatistics {
    table: String,
    /// By index name. The B-tree of a table with rowids has none.
    trees: Vec<(Option<String>, Estimate)>,
}

/// How far the stored statistics are from a new sample.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Drift {
    None,
    Minor,
    /// They are missing, or a count has more than doubled or halved.
    Major,
}

impl TableStatistics {
    /// # Errors
    /// When the file cannot be read.
    pub fn sample(connection: &Connection, table: &str) -> Result<Self, SqlError> {
        let query = "SELECT name, rootpage, (SELECT count(*) FROM pragma_index_info(s.name))
            FROM sqlite_schema AS s WHERE tbl_name = ?1 AND rootpage > 0";
        let roots: Vec<(String, u32, u16)> = connection
            .prepare_cached(query)
            .and_then(|mut it| it.query_map([table], |row| row.try_into())?.collect())
            .map_err(store_error)?;
        let mut trees = Vec::new();
        for (name, root, key_columns) in roots {
            let estimate = estimate(&btree::sample(connection, root)?, key_columns.into());
            trees.push(((key_columns > 0).then_some(name), estimate));
        }
        Ok(Self { table: table.to_owned(), trees })
    }

    /// The estimated number of rows.
    pub fn rows(&self) -> u64 {
        self.trees.iter().map(|(_, estimate)| estimate.counts[0]).max().unwrap_or(0)
    }

    /// A database needs no statistics until one of its tables is large.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn drift(&self, connection: &Connection) -> Result<Drift, SqlError> {
        if !exist(connection)? {
            return Ok(if self.rows() < LARGE_ROWS { Drift::None } else { Drift::Major });
        }
        let mut drift = Drift::None;
        for (index, new) in &self.trees {
            let old = load(connection, &self.table, index.as_deref()).map_err(store_error)?;
            let is_close = |(a, b): (&u64, &u64)| a.abs_diff(*b) <= *a.min(b);
            if old.counts.is_empty() || !old.counts.iter().zip(&new.counts).all(is_close) {
                return Ok(Drift::Major);
            } else if old.histogram != new.histogram {
                drift = Drift::Minor;
            }
        }
        Ok(drift)
    }

    fn write(&self, connection: &Connection) -> rusqlite::Result<()> {
        connection.execute("DELETE FROM sqlite_stat1 WHERE tbl = ?1", [&self.table])?;
        connection.execute("DELETE FROM sqlite_stat4 WHERE tbl = ?1", [&self.table])?;
        let mut counts = connection.prepare("INSERT INTO sqlite_stat1 VALUES (?, ?, ?)")?;
        let mut bounds =
            connection.prepare("INSERT INTO sqlite_stat4 VALUES (?, ?, ?, ?, ?, ?)")?;
        for (index, estimate) in &self.trees {
            counts.execute(params![self.table, index, joined(&estimate.counts)])?;
            for Bound { counts: [equal, less, distinct], record } in &estimate.histogram {
                bounds.execute(params![self.table, index, equal, less, distinct, record])?;
            }
        }
        Ok(())
    }
}

fn load(connection: &Connection, table: &str, index: Option<&str>) -> rusqlite::Result<Estimate> {
    let counts: Option<String> = connection
        .prepare_cached("SELECT stat FROM sqlite_stat1 WHERE tbl = ?1 AND idx IS ?2")?
        .query_row((table, index), |row| row.get(0))
        .optional()?;
    let counts: Vec<u64> =
        counts.unwrap_or_default().split(' ').map_while(|it| it.parse().ok()).collect();
    if counts.first().is_none_or(|rows| *rows < LARGE_ROWS) {
        return Ok(Estimate { counts, histogram: Vec::new() });
    }
    let histogram = connection
        .prepare_cached("SELECT neq, nlt, ndlt, sample FROM sqlite_stat4 WHERE idx = ?1")?
        .query_map([index], |row| {
            Ok(Bound { counts: [row.get(0)?, row.get(1)?, row.get(2)?], record: row.get(3)? })
        })?
        .collect::<Result<_, _>>()?;
    Ok(Estimate { counts, histogram })
}

/// Whether the database has ever been analyzed.
///
/// # Errors
/// When the file cannot be read.
pub fn exist(connection: &Connection) -> Result<bool, SqlError> {
    connection
        .prepare_cached("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_stat4'")
        .and_then(|mut statement| statement.exists([]))
        .map_err(store_error)
}

/// Stores statistics. All connections then plan their statements again, also on replicas.
///
/// # Errors
/// When the file cannot be written.
pub fn store(connection: &Connection, tables: &[TableStatistics]) -> Result<(), SqlError> {
    if !exist(connection)? {
        // This only creates the tables.
        connection.execute_batch("ANALYZE sqlite_schema").map_err(store_error)?;
    }
    let forget_renamed = "
        DELETE FROM sqlite_stat1 WHERE tbl NOT IN (SELECT name FROM sqlite_schema);
        DELETE FROM sqlite_stat4 WHERE tbl NOT IN (SELECT name FROM sqlite_schema)";
    connection.execute_batch(forget_renamed).map_err(store_error)?;
    tables.iter().try_for_each(|table| table.write(connection)).map_err(store_error)?;
    crate::catalog_store::reload::reload(connection)
}

/// Samples tables and stores the result.
pub(crate) fn analyze<'a>(
    connection: &Connection,
    tables: impl Iterator<Item = &'a str>,
) -> Result<(), SqlError> {
    let sampled = tables.map(|table| TableStatistics::sample(connection, table));
    let sampled = sampled.collect::<Result<Vec<_>, _>>()?;
    if sampled.is_empty() { Ok(()) } else { store(connection, &sampled) }
}

/// Installs a progress handler that cannot interrupt the loading of statistics. SQLite ignores errors
/// there, so the connection would plan without them until the schema changes again.
///
/// # Errors
/// When SQLite refuses the handler.
#[allow(unsafe_code)]
pub fn set_progress_handler(
    connection: &mut Connection,
    steps: i32,
    mut must_stop: impl FnMut() -> bool + Send + 'static,
) -> rusqlite::Result<()> {
    use rusqlite::ffi::{sqlite3_column_name, sqlite3_next_stmt, sqlite3_sql};
    // SAFETY: the handle is used only by the handler, which SQLite calls while it is open.
    let handle = AtomicPtr::new(unsafe { connection.handle() });
    // SAFETY: these calls only read the connection's newest statement, on the thread that runs it.
    let is_loading = move || unsafe {
        let newest = sqlite3_next_stmt(handle.load(Ordering::Relaxed), std::ptr::null_mut());
        // SQLite retains no text of the statements that load the schema.
        if newest.is_null() || !sqlite3_sql(newest).is_null() {
            return false;
        }
        let column = sqlite3_column_name(newest, 0);
        !column.is_null() && matches!(CStr::from_ptr(column).to_bytes(), b"tbl" | b"idx")
    };
    connection.progress_handler(steps, Some(move || !is_loading() && must_stop()))
}

/// With statistics, SQLite may scan a joined table to build a Bloom filter, even if a `LIMIT` ends
/// the join after a few rows.
#[allow(unsafe_code)]
pub(crate) fn disable_bloom_filters(connection: &Connection) {
    use rusqlite::ffi::{SQLITE_TESTCTRL_OPTIMIZATIONS, sqlite3_test_control};
    const BLOOM_FILTER: u32 = 0x0008_0000;
    // SAFETY: this operation takes an open connection and a mask, and only stores the mask.
    unsafe {
        sqlite3_test_control(SQLITE_TESTCTRL_OPTIMIZATIONS, connection.handle(), BLOOM_FILTER)
    };
}
