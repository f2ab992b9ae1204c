//! A writer's operations on the shard, each retried until its timeout.

use std::sync::Arc;
use std::time::Duration;

use rung_shard::{Cancel, Length, ReadLevel, Shard, ShardError, Token, Turn, Verdict};
use rung_sql::Executor;
use rusqlite::Connection;
use tokio::time::Instant;

use crate::JournalError;
use crate::tables::{self, Base, Position, Row, Table};

/// Smaller commits run on the caller's thread.
const SHORT_BYTES: usize = 64 << 10;
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The slowest rate, in bytes per second, at which a large commit does not time out.
const MIN_RATE: usize = 1 << 20;

pub enum Outcome {
    /// The log ends at `head`, and has no rows left that `collected` made obsolete.
    Committed { head: Position, collected: Option<Base> },
    /// The local replica has everything that was committed before the operation started.
    CaughtUp,
    /// The end of the log at a position of the shard.
    Head(Position, Token),
}

/// One transaction. Executing it again has no effect.
pub struct Commit {
    pub expected: Position,
    pub head: Position,
    pub log: Vec<Row>,
    pub snapshot: Vec<Row>,
    pub new_base: Option<Base>,
    /// Deletes this many bytes that the base has made obsolete.
    pub collect: Option<(Base, i64)>,
}

impl Commit {
    /// Returns whether obsolete rows may remain.
    fn execute(&self, db: &Connection) -> Result<bool, JournalError> {
        match tables::head(db)? {
            // An earlier attempt, whose outcome was unknown, has succeeded.
            Some(head) if head.extends(self.head, self.head.writer) => return Ok(true),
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

pub async fn commit(
    shard: Shard,
    commit: Arc<Commit>,
    timeout: Duration,
) -> Result<Outcome, JournalError> {
    let bytes: usize = commit.log.iter().chain(&commit.snapshot).map(|it| it.data.len()).sum();
    let is_short = bytes < SHORT_BYTES && commit.collect.is_none();
    let length = move |_: &mut Executor| if is_short { Length::Short } else { Length::Long };
    let (timeout, cancel) =
        (timeout + Duration::from_secs((bytes / MIN_RATE) as u64), Cancel::new());
    let write = |left| {
        let commit = Arc::clone(&commit);
        let work = move |executor: &mut Executor| match commit.execute(executor.connection()) {
            Ok(has_garbage) => Verdict::Keep(Ok(has_garbage)),
            Err(error) => Verdict::Undo(Err(error)),
        };
        shard.write_short(left, &cancel, length, work)
    };
    let has_garbage = retry(&shard, timeout, write).await?.0?;
    let collected = commit.collect.filter(|_| !has_garbage).map(|(base, _)| base);
    Ok(Outcome::Committed { head: commit.head, collected })
}

pub async fn catch_up(shard: Shard, timeout: Duration) -> Result<Outcome, JournalError> {
    retry(&shard, timeout, |left| shard.read_barrier(ReadLevel::Current, left)).await?;
    Ok(Outcome::CaughtUp)
}

pub async fn read_head(shard: Shard, timeout: Duration) -> Result<Outcome, JournalError> {
    let cancel = Cancel::new();
    let work = |executor: &mut Executor, _: &Turn| tables::head(executor.connection());
    let read = |left| shard.read(ReadLevel::Any, left, &cancel, work);
    let (head, token) = retry(&shard, timeout, read).await?;
    Ok(Outcome::Head(head?.unwrap_or_default(), token))
}

async fn retry<T, F: Future<Output = Result<T, ShardError>>>(
    shard: &Shard,
    timeout: Duration,
    mut attempt: impl FnMut(Duration) -> F,
) -> Result<T, ShardError> {
    let until = Instant::now() + timeout;
    loop {
        let error = match attempt(until.saturating_duration_since(Instant::now())).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        let is_primary = shard.state().borrow().is_primary();
        if !is_primary || error == ShardError::DiskFull || Instant::now() >= until {
            return Err(error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
