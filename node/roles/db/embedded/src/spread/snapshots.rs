//! REPEATABLE READ and SERIALIZABLE transactions that read several shards.
//!
//! Such a transaction holds a snapshot of every shard, on connections of its own. The snapshots
//! show one moment: no shard committed anything while they were taken. If the transaction also
//! writes, it commits only while the tables that it read on other shards are unchanged and their
//! writers are locked, so it is serializable at its commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use rung_shard::{Token, Writes};
use rung_sql::{Context, SqlError, SqlState};

use super::gathering::covers_all_slots;
use super::{Hands, LOOK, PATIENCE, shard_name};
use crate::backend::{Answer, Backend, Call, Level, Open, Operation, internal_call};

/// How long one shard's writer is waited for while those of others are locked. It also breaks
/// deadlocks between two transactions that each wait for the other's shard.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(250);

/// The state of a session's transaction across shards.
#[derive(Default)]
pub(super) struct Snapshots {
    pub held: BTreeMap<u16, Snapshot>,
    /// The position of the shard that the transaction began on, from just before it began.
    home: Option<Token>,
    has_written: bool,
    /// The transaction's schema changes, in lower case.
    pub schema_changes: Vec<String>,
}

pub(super) struct Snapshot {
    pub backend: Backend,
    position: Token,
    /// The tables that were read from it.
    pub tables: BTreeSet<Arc<str>>,
}

impl Hands {
    /// Tracks the isolation level, also while the database has one shard: it may be split.
    pub(super) fn note_isolation(&mut self, operation: &Operation) {
        let open = match operation {
            Operation::Run { open, .. } | Operation::CopyIn { open, .. } => *open,
            Operation::Read { .. } | Operation::Write(_) => {
                self.is_repeatable = false;
                return;
            }
            _ => return,
        };
        let (is_repeatable, writes) = match open {
            Open::Nothing => return,
            Open::Snapshot(_) => (true, false),
            Open::Writer { repeatable, .. } => (repeatable, true),
        };
        if !self.has_transaction() {
            self.snapshots = Snapshots::default();
        }
        self.is_repeatable = is_repeatable;
        self.snapshots.has_written |= writes;
    }

    /// Makes the transaction's snapshot cover every shard.
    ///
    /// # Errors
    /// 40001 if the shard that it began on has changed since, or no common moment is found.
    pub(super) async fn snapshot_all(&mut self, context: &Context) -> Result<(), SqlError> {
        let deadline = Instant::now() + PATIENCE;
        let mut locks_writers = false;
        while self.snapshots.held.is_empty() {
            let shards = self.shards();
            let others = shards.iter().copied().filter(|shard| Some(*shard) != self.open_at);
            let others: Vec<u16> = others.filter(|_| locks_writers).collect();
            let barriers = self.lock_writers(&others, context).await?;
            if let Some(barriers) = barriers {
                let taken = self.try_snapshots(&shards, context).await;
                release(barriers).await;
                self.snapshots.held = match taken {
                    // A merge has just removed a shard.
                    Err(_) if self.shards() != shards => BTreeMap::new(),
                    taken => taken?,
                };
            }
            if self.snapshots.held.is_empty() && Instant::now() >= deadline {
                return Err(conflict("no common snapshot of all shards could be taken"));
            }
            if self.snapshots.held.is_empty() && locks_writers {
                tokio::time::sleep(LOOK).await;
            }
            // A long write transaction defeats locking, and frequent commits defeat the other way.
            locks_writers = !locks_writers;
        }
        Ok(())
    }

    /// Empty if a shard committed in the meantime, or rows are between two shards.
    async fn try_snapshots(
        &mut self,
        shards: &[u16],
        context: &Context,
    ) -> Result<BTreeMap<u16, Snapshot>, SqlError> {
        let mut backends: Vec<Backend> = shards.iter().map(|it| self.connect(*it)).collect();
        let call = internal_call("SELECT 1", context)?;
        let open = Operation::Run { call, open: Open::Snapshot(Level::Linearizable) };
        // Only primaries report writes, and a snapshot may be on a replica.
        let mut primaries: Vec<Backend> = shards.iter().map(|it| self.connect(*it)).collect();
        let before = on_each(&mut primaries, &Operation::Writes).await?;
        let opened = on_each(&mut backends, &open).await?;
        let after = on_each(&mut primaries, &Operation::Writes).await?;
        let (mut snapshots, mut is_one_moment) = (BTreeMap::new(), covers_all_slots(&opened));
        for (((shard, backend), before), after) in
            shards.iter().zip(backends).zip(before).zip(after)
        {
            let (position, now) = (writes_of(before)?.seen, writes_of(after)?);
            let is_home = self.open_at == Some(*shard);
            if is_home && !self.snapshots.home.is_some_and(|home| is_unchanged(&now, home, None)) {
                return Err(conflict(
                    "the transaction's snapshot is too old to read another shard",
                ));
            }
            is_one_moment &= is_unchanged(&now, position, None);
            snapshots.insert(*shard, Snapshot { backend, position, tables: BTreeSet::new() });
        }
        Ok(if is_one_moment { snapshots } else { BTreeMap::new() })
    }

    /// Runs the first statement of a REPEATABLE READ transaction on its own shard.
    pub(super) async fn open_repeatable(
        &mut self,
        shard: u16,
        mut operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let (Operation::Run { call, open } | Operation::CopyIn { call, open }) = &mut operation
        else {
            return self.shard(shard).perform(operation, limit).await;
        };
        if self.snapshots.held.is_empty() {
            // A replica's snapshot must not be older than the recorded position.
            if matches!(open, Open::Snapshot(level) if *level != Level::Primary) {
                *open = Open::Snapshot(Level::Linearizable);
            }
            self.snapshots.home = Some(writes(self.shard(shard)).await?.seen);
            return self.shard(shard).perform(operation, limit).await;
        }
        // The first write after reads from the snapshots. Only the writer keeps them valid.
        let lock = Operation::Run { call: locking_call(&call.context)?, open: *open };
        *open = Open::Nothing;
        let position = self.snapshots.held.get(&shard).map(|snapshot| snapshot.position);
        let backend = self.shard(shard);
        let checked = match backend.perform(lock, limit).await {
            Ok(_) => writes(backend).await,
            Err(error) => Err(error),
        };
        let error = match checked {
            Ok(now) if position.is_some_and(|it| is_unchanged(&now, it, None)) => {
                return backend.perform(operation, limit).await;
            }
            Ok(_) => conflict("could not serialize access due to concurrent update"),
            Err(error) => error,
        };
        backend.close_transaction().await;
        self.snapshots = Snapshots::default();
        Err(error)
    }

    /// COMMIT or ROLLBACK of a transaction that holds snapshots.
    pub(super) async fn end_snapshots(
        &mut self,
        mut operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let mut held = std::mem::take(&mut self.snapshots.held);
        let must_validate = matches!(operation, Operation::Commit) && self.snapshots.has_written;
        held.retain(|shard, it| {
            must_validate && Some(*shard) != self.open_at && !it.tables.is_empty()
        });
        let barriers = self.validate(held).await;
        if barriers.is_err() {
            operation = Operation::Rollback;
        }
        let ended = self.spread(operation, limit).boxed().await;
        release(barriers?).await;
        ended
    }

    /// Locks the writers of the shards that were read, if what was read there is still current.
    async fn validate(&mut self, all: BTreeMap<u16, Snapshot>) -> Result<Vec<Backend>, SqlError> {
        let mut read = BTreeMap::new();
        for (shard, snapshot) in all {
            // After a schema change or a reference write the transaction holds that writer itself.
            let own = self.shard(shard);
            if !own.has_transaction() {
                read.insert(shard, snapshot);
            } else if !is_unchanged(&writes(own).await?, snapshot.position, Some(&snapshot.tables))
            {
                return Err(conflict("a table that the transaction read has changed"));
            }
        }
        let shards: Vec<u16> = read.keys().copied().collect();
        let context = Context::new(&self.user.name, &self.database);
        let Some(mut barriers) = self.lock_writers(&shards, &context).await? else {
            return Err(conflict(
                "another transaction is writing on a shard that this one has read",
            ));
        };
        for (barrier, snapshot) in barriers.iter_mut().zip(read.values()) {
            if !is_unchanged(&writes(barrier).await?, snapshot.position, Some(&snapshot.tables)) {
                release(barriers).await;
                return Err(conflict(
                    "a table that the transaction read on another shard has changed",
                ));
            }
        }
        Ok(barriers)
    }

    /// Keeps these shards from committing until the connections are released or dropped. `None`
    /// if one is busy.
    async fn lock_writers(
        &self,
        shards: &[u16],
        context: &Context,
    ) -> Result<Option<Vec<Backend>>, SqlError> {
        let mut barriers = Vec::new();
        for shard in shards {
            let open = Open::Writer { savepoints: 0, repeatable: false };
            let lock = Operation::Run { call: locking_call(context)?, open };
            let (mut backend, canceled) = (self.connect(*shard), self.canceled());
            let locked = backend.perform(lock, Some(BARRIER_TIMEOUT)).await;
            barriers.push(backend);
            if let Err(error) = locked {
                release(barriers).await;
                let is_busy = [SqlState::QUERY_CANCELED, SqlState::LOCK_NOT_AVAILABLE]
                    .contains(&error.state)
                    && !canceled.has_changed().unwrap_or(false);
                return if is_busy { Ok(None) } else { Err(error) };
            }
        }
        Ok(Some(barriers))
    }

    /// A connection to a shard that is independent of the session's transaction.
    pub(super) fn connect(&self, shard: u16) -> Backend {
        let name = shard_name(&self.database, shard);
        Backend::new(self.shared.clone(), &name, self.user.mark(&name), self.cancellation.clone())
    }
}

/// A statement that takes the writer instead of beginning an optimistic transaction.
fn locking_call(context: &Context) -> Result<Arc<Call>, SqlError> {
    let mut context = context.clone();
    Arc::make_mut(&mut context.settings).insert("rung.optimistic".to_owned(), "off".to_owned());
    internal_call("SELECT 1", &context)
}

async fn release(mut barriers: Vec<Backend>) {
    join_all(barriers.iter_mut().map(Backend::close)).await;
}

async fn on_each(backends: &mut [Backend], operation: &Operation) -> Result<Vec<Answer>, SqlError> {
    let performed = backends.iter_mut().map(|it| it.perform(operation.clone(), Some(PATIENCE)));
    join_all(performed).await.into_iter().collect()
}

async fn writes(backend: &mut Backend) -> Result<Writes, SqlError> {
    writes_of(backend.perform(Operation::Writes, Some(PATIENCE)).await?)
}

fn writes_of(answer: Answer) -> Result<Writes, SqlError> {
    answer.writes.ok_or_else(|| SqlError::new(SqlState::INTERNAL, "a shard reported no position"))
}

/// Whether these tables, or by default all, are as they were at a position. Sequences do not count.
fn is_unchanged(now: &Writes, position: Token, tables: Option<&BTreeSet<Arc<str>>>) -> bool {
    let is_relevant = |name: &&Arc<str>| match tables {
        Some(tables) => tables.contains(*name),
        None => &***name != "_rung_sequences",
    };
    let written: Vec<Arc<str>> = now.tables.keys().filter(is_relevant).cloned().collect();
    // Writes that were rolled back are listed too, although the position has not moved.
    (now.seen.generation, now.seen.sequence) == (position.generation, position.sequence)
        || now.leave(position, &written)
}

fn conflict(message: &str) -> SqlError {
    SqlError::new(SqlState::SERIALIZATION_FAILURE, message).hint(
        "Retry the transaction. If it reads several shards, begin with that read or declare it \
         READ ONLY.",
    )
}
