//! The journal's tables. Every function runs inside the caller's transaction.

use rusqlite::{Connection, OptionalExtension, params};

use crate::JournalError;

const FORMAT: i64 = 1;
/// Records and pieces are split into rows of at most this size.
pub const MAX_ROW_BYTES: usize = 1 << 20;
/// The id of a row is that of its predecessor, plus its length, plus this. The difference of two
/// ids therefore measures the bytes between them, and reveals a missing row.
const ROW_OVERHEAD: i64 = 32;

const SCHEMA: &str = "
    CREATE TABLE journal_base(
        format INTEGER, start INTEGER, writer INTEGER, snapshot_from INTEGER, snapshot_to INTEGER);
    INSERT INTO journal_base VALUES (1, 0, 0, 0, 0);
    CREATE TABLE journal_log(id INTEGER PRIMARY KEY, writer INTEGER, more INTEGER, data BLOB);
    CREATE TABLE journal_snapshot(
        id INTEGER PRIMARY KEY, position INTEGER, more INTEGER, data BLOB)";

/// The last row of a record. Writers have random ids, so equal positions have equal histories,
/// also across a restore. The default is the empty log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Position {
    pub id: i64,
    pub writer: i64,
}

impl Position {
    /// Whether this is `earlier`, or `writer` has appended to it. `earlier` must be a position in
    /// that writer's history.
    pub fn extends(self, earlier: Self, writer: i64) -> bool {
        self == earlier || self.writer == writer && self.id > earlier.id
    }
}

/// The newest complete snapshot: the rows after `from` up to `to`, and the log after `start`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Base {
    pub start: Position,
    pub from: i64,
    pub to: i64,
}

impl Base {
    /// The bytes that a new reader must read to reach `head`.
    pub fn bytes_until(self, head: Position) -> u64 {
        (self.to - self.from + head.id - self.start.id).max(0).unsigned_abs()
    }
}

#[derive(Clone, Copy)]
pub enum Table {
    Log,
    Snapshot,
}

pub struct Row {
    pub id: i64,
    /// The writer of a log row, or the log position at which a snapshot row was captured.
    pub tag: i64,
    /// Whether the next row continues this one.
    pub more: bool,
    pub data: Vec<u8>,
}

pub fn next_id(previous: i64, length: usize) -> i64 {
    previous.saturating_add(length as i64 + ROW_OVERHEAD)
}

pub fn create(db: &Connection) -> Result<(), JournalError> {
    Ok(db.execute_batch(SCHEMA)?)
}

/// `None` if nothing was ever written.
pub fn base(db: &Connection) -> Result<Option<Base>, JournalError> {
    if !db.prepare_cached("SELECT 1 FROM sqlite_schema WHERE name = 'journal_base'")?.exists([])? {
        return Ok(None);
    }
    let sql = "SELECT format, start, writer, snapshot_from, snapshot_to FROM journal_base";
    let (format, base) = db.prepare_cached(sql)?.query_row([], |row| {
        let start = Position { id: row.get(1)?, writer: row.get(2)? };
        Ok((row.get::<_, i64>(0)?, Base { start, from: row.get(3)?, to: row.get(4)? }))
    })?;
    if format == FORMAT { Ok(Some(base)) } else { Err(JournalError::Newer(format)) }
}

pub fn set_base(db: &Connection, base: Base) -> Result<(), JournalError> {
    let sql = "UPDATE journal_base SET start = ?, writer = ?, snapshot_from = ?, snapshot_to = ?";
    db.prepare_cached(sql)?.execute([base.start.id, base.start.writer, base.from, base.to])?;
    Ok(())
}

/// The end of the log, or `None` if the tables do not exist.
pub fn head(db: &Connection) -> Result<Option<Position>, JournalError> {
    if base(db)?.is_none() {
        return Ok(None);
    }
    let mut last =
        db.prepare_cached("SELECT id, writer FROM journal_log ORDER BY id DESC LIMIT 1")?;
    let head = last.query_row([], |row| Ok(Position { id: row.get(0)?, writer: row.get(1)? }));
    Ok(Some(head.optional()?.unwrap_or_default()))
}

pub fn contains(db: &Connection, position: Position) -> Result<bool, JournalError> {
    let mut find = db.prepare_cached("SELECT 1 FROM journal_log WHERE id = ? AND writer = ?")?;
    Ok(find.exists([position.id, position.writer])?)
}

/// The highest id of a snapshot row, including those of abandoned snapshots.
pub fn last_snapshot_id(db: &Connection) -> Result<i64, JournalError> {
    let mut last = db.prepare_cached("SELECT max(id) FROM journal_snapshot")?;
    Ok(last.query_row([], |row| row.get::<_, Option<i64>>(0))?.unwrap_or(0))
}

/// The log position at which the first piece after `previous` was captured.
pub fn next_piece_position(db: &Connection, previous: i64) -> Result<Option<i64>, JournalError> {
    let sql = "SELECT position FROM journal_snapshot WHERE id > ? ORDER BY id LIMIT 1";
    Ok(db.prepare_cached(sql)?.query_row([previous], |row| row.get(0)).optional()?)
}

/// The record or piece after the row `previous`, with the id and tag of its last row.
pub fn read_after(
    db: &Connection,
    table: Table,
    previous: i64,
) -> Result<Option<Row>, JournalError> {
    let mut select = db.prepare_cached(match table {
        Table::Log => "SELECT id, writer, more, data FROM journal_log WHERE id > ? ORDER BY id",
        Table::Snapshot => {
            "SELECT id, position, more, data FROM journal_snapshot WHERE id > ? ORDER BY id"
        }
    })?;
    let mut rows = select.query([previous])?;
    let mut whole = Row { id: previous, tag: 0, more: false, data: Vec::new() };
    while let Some(row) = rows.next()? {
        let data = row
            .get_ref(3)?
            .as_blob()
            .map_err(|_| JournalError::Damaged("a row's data is not a blob"))?;
        whole.id = next_id(whole.id, data.len());
        if row.get::<_, i64>(0)? != whole.id {
            return Err(JournalError::Damaged("a row is missing"));
        }
        (whole.tag, whole.more) = (row.get(1)?, row.get(2)?);
        whole.data.extend_from_slice(data);
        if !whole.more {
            return Ok(Some(whole));
        }
    }
    if whole.more { Err(JournalError::Damaged("a record is incomplete")) } else { Ok(None) }
}

pub fn insert(db: &Connection, table: Table, row: &Row) -> Result<(), JournalError> {
    let mut insert = db.prepare_cached(match table {
        Table::Log => "INSERT INTO journal_log VALUES (?, ?, ?, ?)",
        Table::Snapshot => "INSERT INTO journal_snapshot VALUES (?, ?, ?, ?)",
    })?;
    insert.execute(params![row.id, row.tag, row.more, row.data])?;
    Ok(())
}

/// Deletes about `bytes` from each table of the rows that `base` has made obsolete. Returns whether
/// there were any. The row at the start of the log is retained, because it identifies the history.
pub fn collect(db: &Connection, base: Base, bytes: i64) -> Result<bool, JournalError> {
    let log = "DELETE FROM journal_log
        WHERE id <= (SELECT min(?1, (SELECT min(id) FROM journal_log) + ?2))";
    let snapshot = "DELETE FROM journal_snapshot
        WHERE id <= (SELECT min(?1, (SELECT min(id) FROM journal_snapshot) + ?2))";
    let deleted = db.prepare_cached(log)?.execute([base.start.id - 1, bytes])?
        + db.prepare_cached(snapshot)?.execute([base.from, bytes])?;
    Ok(deleted > 0)
}
