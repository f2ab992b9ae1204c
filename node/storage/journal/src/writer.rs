//! Appends records, stores snapshots between them, and deletes obsolete rows.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone};
use rung_shard::{Shard, Token};

use crate::operations::{self, Commit, Outcome};
use crate::reader::Cursor;
use crate::tables::{self, Base, MAX_ROW_BYTES, Position, Row};
use crate::{JournalError, Reader};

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

/// An append or a confirmation that [`Writer::finish`] has yet to report.
struct InFlight {
    attempt: MaybeDone<BoxFuture<'static, Result<Outcome, JournalError>>>,
    /// A commit that was submitted behind other operations. It is rejected if it overtakes one
    /// that is being retried, so only a rejection after they have finished proves a fence.
    speculative: Option<Arc<Commit>>,
}

/// Extends the history that a reader has read. Every operation checks that the log still ends
/// where this writer left it, so two writers can never both succeed.
///
/// Several operations can be in flight. The caller limits their number.
pub struct Writer {
    shard: Shard,
    id: i64,
    limits: Limits,
    /// Includes the appends in flight.
    cursor: Cursor,
    /// The end of the last finished append.
    committed: Position,
    /// The position of the shard at which the end of the log was last checked.
    verified: Option<Token>,
    in_flight: VecDeque<InFlight>,
    snapshot: Option<Snapshot>,
    has_garbage: bool,
}

impl Writer {
    /// `reader` must have reached the end of the log, and `id` must be random.
    pub fn new(reader: &Reader, id: i64, limits: Limits) -> Self {
        let (shard, cursor) = (reader.shard.clone(), reader.cursor.unwrap_or_default());
        Self {
            shard,
            id,
            limits,
            cursor,
            committed: cursor.log,
            verified: None,
            in_flight: VecDeque::new(),
            snapshot: None,
            has_garbage: true,
        }
    }

    /// A reader that continues after the last append, unless that is not known to be committed.
    pub fn into_reader(self) -> Option<Reader> {
        let reader = Reader { shard: self.shard, cursor: Some(self.cursor) };
        (self.cursor.log == self.committed).then_some(reader)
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

    /// Starts an append, which finishes when the record is durable on a quorum.
    pub fn start_append(&mut self, record: &[u8], piece: Option<Piece>) {
        let commit = Arc::new(self.prepare(record, piece));
        let speculative = (!self.in_flight.is_empty()).then(|| Arc::clone(&commit));
        let attempt = operations::commit(self.shard.clone(), commit, self.limits.timeout);
        let mut attempt = MaybeDone::Future(attempt.boxed());
        // The first poll submits the transaction.
        (&mut attempt).now_or_never();
        self.in_flight.push_back(InFlight { attempt, speculative });
    }

    /// Starts to confirm that no other writer had appended at the time of the call.
    pub fn start_confirm(&mut self) {
        let attempt = operations::catch_up(self.shard.clone(), self.limits.timeout).boxed();
        self.in_flight
            .push_back(InFlight { attempt: MaybeDone::Future(attempt), speculative: None });
    }

    /// Waits for the oldest operation in flight, or forever if there is none. Cancel safe.
    ///
    /// # Errors
    /// When another writer has appended, or no quorum responds. Any prefix of the unfinished
    /// appends may be in the log, and the writer must not start another operation.
    pub async fn finish(&mut self) -> Result<(), JournalError> {
        poll_fn(|context| self.poll_finish(context)).await.inspect_err(|_| self.in_flight.clear())
    }

    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<Result<(), JournalError>> {
        loop {
            for operation in &mut self.in_flight {
                let _ = operation.attempt.poll_unpin(context);
            }
            let Some(oldest) = self.in_flight.front_mut() else { return Poll::Pending };
            let Some(result) = Pin::new(&mut oldest.attempt).take_output() else {
                return Poll::Pending;
            };
            let next = match (result, oldest.speculative.take()) {
                (Ok(Outcome::Committed { head, collected }), _) => {
                    self.committed = head;
                    self.has_garbage &= collected != Some(self.cursor.base);
                    break;
                }
                (Ok(Outcome::CaughtUp), _) if self.verified == Some(self.shard.position()) => break,
                (Ok(Outcome::CaughtUp), _) => {
                    operations::read_head(self.shard.clone(), self.limits.timeout).boxed()
                }
                (Ok(Outcome::Head(head, token)), _) if head.extends(self.committed, self.id) => {
                    self.verified = Some(token);
                    break;
                }
                (Ok(Outcome::Head(..)), _) => return Poll::Ready(Err(JournalError::Fenced)),
                (Err(JournalError::Fenced), Some(commit)) => {
                    operations::commit(self.shard.clone(), commit, self.limits.timeout).boxed()
                }
                (Err(error), _) => return Poll::Ready(Err(error)),
            };
            oldest.attempt = MaybeDone::Future(next);
        }
        self.in_flight.pop_front();
        Poll::Ready(Ok(()))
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
        self.cursor.log = head;
        if let Some(base) = new_base {
            (self.cursor.base, self.has_garbage) = (base, true);
        }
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
