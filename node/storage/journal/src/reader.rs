//! Loads a journal, and then follows it.

use std::time::Duration;

use rung_shard::{Cancel, ReadLevel, Shard, Turn};
use rung_sql::Executor;
use rusqlite::Connection;

use crate::JournalError;
use crate::tables::{self, Base, Position, Table};

/// A batch ends with the entry that exceeds this.
const BATCH_BYTES: i64 = 1 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A record, or a piece of a snapshot.
pub struct Entry {
    pub data: Vec<u8>,
    /// Whether pieces of the snapshot are still to come. A record can then refer to state that
    /// has not been loaded. That part of it must be ignored: a later piece includes its result.
    pub is_partial: bool,
}

/// The next entries, to be applied in order.
pub struct Batch {
    /// Whether the state built from earlier batches must be discarded first.
    pub is_reset: bool,
    pub entries: Vec<Entry>,
    /// Whether they reach the end of this replica's log.
    pub is_current: bool,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Cursor {
    pub log: Position,
    pub base: Base,
    /// The last snapshot row that was read, until all of them are.
    pub snapshot: Option<i64>,
    pub last_snapshot_id: i64,
}

/// Reads the committed entries of the local replica.
pub struct Reader {
    pub(crate) shard: Shard,
    pub(crate) cursor: Option<Cursor>,
}

impl Reader {
    pub fn new(shard: Shard) -> Self {
        Self { shard, cursor: None }
    }

    /// The size of the snapshot and of the log that has been read.
    pub fn stored_bytes(&self) -> u64 {
        self.cursor.map_or(0, |cursor| cursor.base.bytes_until(cursor.log))
    }

    /// Starts again with a reset if the rows that it needs were deleted, or the store was restored.
    ///
    /// # Errors
    /// The reader has not advanced then.
    pub async fn read(&mut self) -> Result<Batch, JournalError> {
        let cursor = self.cursor;
        let work = move |executor: &mut Executor, _: &Turn| read(executor.connection(), cursor);
        let (read, _) = self.shard.read(ReadLevel::Any, READ_TIMEOUT, &Cancel::new(), work).await?;
        let (batch, cursor) = read?;
        self.cursor = Some(cursor);
        Ok(batch)
    }
}

fn read(db: &Connection, previous: Option<Cursor>) -> Result<(Batch, Cursor), JournalError> {
    let mut batch = Batch { is_reset: true, entries: Vec::new(), is_current: true };
    let Some(base) = tables::base(db)? else { return Ok((batch, Cursor::default())) };
    let snapshot = (base.from < base.to).then_some(base.from);
    let last_snapshot_id = tables::last_snapshot_id(db)?.max(base.to);
    let mut cursor = Cursor { log: base.start, base, snapshot, last_snapshot_id };
    if let Some(previous) = previous
        && (previous.snapshot.is_none() || previous.base == base)
        && (previous.log == base.start && base == previous.base
            || tables::contains(db, previous.log)?)
    {
        (cursor.log, cursor.snapshot, batch.is_reset) = (previous.log, previous.snapshot, false);
    }
    let mut bytes = 0;
    while let Some(entry) = advance(db, &mut cursor)? {
        bytes = tables::next_id(bytes, entry.data.len());
        if !entry.data.is_empty() {
            batch.entries.push(entry);
        }
        if bytes > BATCH_BYTES {
            batch.is_current = false;
            break;
        }
    }
    Ok((batch, cursor))
}

/// A piece follows the record with which it was captured, however much later it was stored.
fn advance(db: &Connection, cursor: &mut Cursor) -> Result<Option<Entry>, JournalError> {
    const INCOMPLETE: JournalError = JournalError::Damaged("the snapshot is incomplete");
    let is_partial = cursor.snapshot.is_some();
    if let Some(previous) = cursor.snapshot
        && tables::next_piece_position(db, previous)?.ok_or(INCOMPLETE)? <= cursor.log.id
    {
        let piece = tables::read_after(db, Table::Snapshot, previous)?.ok_or(INCOMPLETE)?;
        cursor.snapshot = (piece.id < cursor.base.to).then_some(piece.id);
        return Ok(Some(Entry { data: piece.data, is_partial }));
    }
    match tables::read_after(db, Table::Log, cursor.log.id)? {
        Some(record) => {
            cursor.log = Position { id: record.id, writer: record.tag };
            Ok(Some(Entry { data: record.data, is_partial }))
        }
        None if is_partial => Err(INCOMPLETE),
        None => Ok(None),
    }
}
