//! Appends records, stores snapshots between them, and deletes obsolete rows.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rung_shard::{Cancel, Length, ReadLevel, Shard, ShardError, Turn, Verdict};
use rung_sql::Executor;
use rusqlite::Connection;
use tokio::time::Instant;

use crate::reader::Cursor;
use crate::tables::{self, Base, MAX_ROW_BYTES, Position, Row, Table};
use crate::{JournalError, Reader};

/// Smaller commits run on the caller's thread.
const SHORT_BYTES: usize = 64 << 10;
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The slowest rate, in bytes per second, at which a large commit does not time out.
const MIN_RATE: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A snapshot starts when the journal exceeds twice the size of the state by this much.
    pub slack_bytes: u64,
    /// The snapshot bytes in one commit, in addition to twice the size of its record.
    pub step_bytes: usize,
    /// How long a commit or a confirmation is retried.
    pub timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { slack_bytes: 16 << 20, step_bytes: 256 << 10, timeout: Duration::from_secs(10) }
    }
}

/// A part of the state, as it is after the record with which it is appended.
pub struct Piece {
    pub data: Vec<u8>,
    pub is_last: bool,
}

/// A snapshot in progress.
struct Snapshot {
    base: Base,
    /// The rows of the current piece that are not stored yet.
    rows: VecDeque<Row>,
    has_last_piece: bool,
}

/// One transaction. Executing it again has no effect.
struct Commit {
    expected: Position,
    head: Position,
    log: Vec<Row>,
    snapshot: Vec<Row>,
    new_base: Option<Base>,
    /// Deletes this many bytes that the base has made obsolete.
    collect: Option<(Base, i64)>,
}

/// Extends the history that a reader has read. Every operation checks that the log still ends
/// where this writer left it, so two writers can never both succeed.
pub struct Writer {
    shard: Shard,
    id: i64,
    limits: Limits,
    cursor: Cursor,
    snapshot: Option<Snapshot>,
    has_garbage: bool,
}

impl Writer {
    /// `reader` must have reached the end of the log, and `id` must be random.
    pub fn new(reader: &Reader, id: i64, limits: Limits) -> Self {
        let (shard, cursor) = (reader.shard.clone(), reader.cursor.unwrap_or_default());
        Self { shard, id, limits, cursor, snapshot: None, has_garbage: true }
    }

    /// A reader that continues after the last successful append.
    pub fn into_reader(self) -> Reader {
        Reader { shard: self.shard, cursor: Some(self.cursor) }
    }

    /// The size of the snapshot and of the log after it.
    pub fn stored_bytes(&self) -> u64 {
        self.cursor.base.bytes_until(self.cursor.log)
    }

    /// Whether maintenance is in progress. It advances only through appends, which may be empty.
    pub fn has_work(&self) -> bool {
        self.snapshot.is_some() || self.has_garbage
    }

    /// The size of the piece that should accompany a record, if one should. `state_bytes` is an
    /// upper bound for the size of a whole snapshot.
    pub fn wanted_piece(&self, record_bytes: usize, state_bytes: u64) -> Option<usize> {
        let is_wanted = match &self.snapshot {
            Some(snapshot) => snapshot.rows.is_empty(),
            None => self.stored_bytes() > 2 * state_bytes + self.limits.slack_bytes,
        };
        is_wanted.then(|| self.step(record_bytes))
    }

    /// Maintenance outpaces the records, so the journal stays bounded under any load.
    fn step(&self, record_bytes: usize) -> usize {
        self.limits.step_bytes + 2 * record_bytes
    }

    /// Returns when the record is durable on a quorum.
    ///
    /// # Errors
    /// The record may or may not be in the log, and the writer must not append again.
    pub async fn append(
        &mut self,
        record: &[u8],
        piece: Option<Piece>,
    ) -> Result<(), JournalError> {
        let commit = Arc::new(self.prepare(record, piece));
        let bytes: usize = commit.log.iter().chain(&commit.snapshot).map(|it| it.data.len()).sum();
        let is_short = bytes < SHORT_BYTES && commit.collect.is_none();
        let length = move |_: &mut Executor| if is_short { Length::Short } else { Length::Long };
        let timeout = self.limits.timeout + Duration::from_secs((bytes / MIN_RATE) as u64);
        let (until, cancel) = (Instant::now() + timeout, Cancel::new());
        let has_collected = loop {
            let commit = Arc::clone(&commit);
            let work = move |executor: &mut Executor| match commit.execute(executor.connection()) {
                Ok(has_collected) => Verdict::Keep(Ok(has_collected)),
                Err(error) => Verdict::Undo(Err(error)),
            };
            let left = until.saturating_duration_since(Instant::now());
            match self.shard.write_short(left, &cancel, length, work).await {
                Ok((result, _)) => break result?,
                Err(error) => self.pause_before_retry(error, until).await?,
            }
        };
        self.cursor.log = commit.head;
        self.cursor.base = commit.new_base.unwrap_or(self.cursor.base);
        self.has_garbage = has_collected || commit.new_base.is_some();
        Ok(())
    }

    /// Confirms that no other writer had appended at the time of the call.
    ///
    /// # Errors
    /// When one has, or no quorum responds.
    pub async fn confirm(&self) -> Result<(), JournalError> {
        let (until, cancel) = (Instant::now() + self.limits.timeout, Cancel::new());
        let head = loop {
            let work = |executor: &mut Executor, _: &Turn| tables::head(executor.connection());
            let left = until.saturating_duration_since(Instant::now());
            match self.shard.read(ReadLevel::Linearizable, left, &cancel, work).await {
                Ok((head, _)) => break head?.unwrap_or_default(),
                Err(error) => self.pause_before_retry(error, until).await?,
            }
        };
        if head == self.cursor.log { Ok(()) } else { Err(JournalError::Fenced) }
    }

    async fn pause_before_retry(
        &self,
        error: ShardError,
        until: Instant,
    ) -> Result<(), ShardError> {
        let is_primary = self.shard.state().borrow().is_primary();
        if !is_primary || error == ShardError::DiskFull || Instant::now() >= until {
            return Err(error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }

    fn prepare(&mut self, record: &[u8], piece: Option<Piece>) -> Commit {
        let (expected, step) = (self.cursor.log, self.step(record.len()));
        let log = split(record, expected.id, self.id);
        let head = Position { id: log.last().map_or(expected.id, |row| row.id), writer: self.id };
        if let Some(piece) = piece {
            self.add_piece(&piece, head);
        }
        let (mut rows, mut new_base, mut bytes) = (Vec::new(), None, 0);
        if let Some(snapshot) = &mut self.snapshot {
            while bytes < step
                && let Some(row) = snapshot.rows.pop_front()
            {
                bytes += row.data.len();
                rows.push(row);
            }
            if snapshot.has_last_piece && snapshot.rows.is_empty() {
                new_base = self.snapshot.take().map(|snapshot| snapshot.base);
            }
        }
        let collect = self.has_garbage.then_some((self.cursor.base, 4 * step as i64));
        Commit { expected, head, log, snapshot: rows, new_base, collect }
    }

    fn add_piece(&mut self, piece: &Piece, head: Position) {
        let from = self.cursor.last_snapshot_id;
        let snapshot = self.snapshot.get_or_insert_with(|| Snapshot {
            base: Base { start: head, from, to: from },
            rows: VecDeque::new(),
            has_last_piece: false,
        });
        snapshot.rows.extend(split(&piece.data, from, head.id));
        snapshot.has_last_piece = piece.is_last;
        snapshot.base.to = snapshot.rows.back().map_or(from, |row| row.id);
        self.cursor.last_snapshot_id = snapshot.base.to;
    }
}

/// Returns at least one row.
fn split(data: &[u8], mut id: i64, tag: i64) -> Vec<Row> {
    let count = data.len().div_ceil(MAX_ROW_BYTES).max(1);
    let mut chunks = data.chunks(MAX_ROW_BYTES);
    let row = |number| {
        let data = chunks.next().unwrap_or_default().to_vec();
        id = tables::next_id(id, data.len());
        Row { id, tag, more: number < count, data }
    };
    (1..=count).map(row).collect()
}

impl Commit {
    /// Returns whether obsolete rows may remain.
    fn execute(&self, db: &Connection) -> Result<bool, JournalError> {
        match tables::head(db)? {
            // An earlier attempt, whose outcome was unknown, has succeeded.
            Some(head) if head == self.head => return Ok(true),
            Some(head) if head == self.expected => {}
            None if self.expected == Position::default() => tables::create(db)?,
            _ => return Err(JournalError::Fenced),
        }
        self.log.iter().try_for_each(|row| tables::insert(db, Table::Log, row))?;
        self.snapshot.iter().try_for_each(|row| tables::insert(db, Table::Snapshot, row))?;
        if let Some(base) = self.new_base {
            tables::set_base(db, base)?;
        }
        self.collect.map_or(Ok(false), |(base, bytes)| tables::collect(db, base, bytes))
    }
}
