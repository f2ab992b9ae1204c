//! The hands of a session on a database that may be spread over shards.
//!
//! Each shard is a database to the [`Backend`]: shard 0 has the database's own name, the
//! others follow it with a slash and their number. Where a statement belongs is seen from
//! its text (`rung_sql::sharding`); the shard looks once more, in the transaction itself,
//! and says `RS001` to whoever comes by an old map.

mod asking;
mod broadcast;
mod copy;
mod gathering;
mod keeper;
mod keys;
mod operator;
mod routing;
mod snapshots;
mod unique;
mod writing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_db_wire::Cancellation;
use rung_proto::NodeId;
use rung_shard::{Directory, Token, Writes};
use rung_sql::advisory::LockLife;
use rung_sql::{Catalog, Context, SqlError, SqlState};
use tokio::sync::watch;

use asking::internal;
pub use keeper::{Kept, ShardKeeper};
pub use operator::Operator;

use crate::backend::{Answer, Backend, Operation};
use crate::shared::Shared;
use crate::users::{User, later};

/// Between two looks for rows that are on their way.
const LOOK: Duration = Duration::from_millis(20);
/// How long a statement waits for them.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long a statement is tried again. The period begins at its first rejection, because an
/// attempt can wait longer than that for a busy shard's writer.
struct Retries {
    /// The statement's timeout.
    deadline: Option<Instant>,
    first_rejection: Option<Instant>,
}

impl Retries {
    fn new(limit: Option<Duration>, now: Instant) -> Self {
        Self { deadline: limit.and_then(|limit| now.checked_add(limit)), first_rejection: None }
    }

    /// Records a rejection, and returns whether another attempt may follow.
    fn allows_another(&mut self, now: Instant) -> bool {
        now < *self.first_rejection.get_or_insert(now) + PATIENCE
            && self.deadline.is_none_or(|deadline| now < deadline)
    }
}

/// What a shard is called where databases are looked up.
fn shard_name(database: &str, shard: u16) -> String {
    match shard {
        0 => database.to_owned(),
        shard => format!("{database}/{shard}"),
    }
}

/// See the [module](self).
pub struct Hands {
    shared: Arc<Shared>,
    user: Arc<User>,
    database: String,
    cancellation: Cancellation,
    directory: watch::Receiver<Arc<Directory>>,
    first: Backend,
    others: BTreeMap<u16, Backend>,
    /// Where the transaction is open, if one is.
    open_at: Option<u16>,
    /// The slot that it is about, if it is about one.
    open_slot: Option<u16>,
    /// All that it reads must be of one snapshot.
    is_repeatable: bool,
    /// It has changed the schema of shard 0.
    changed_schema: bool,
    snapshots: snapshots::Snapshots,
    /// Who did the last operation.
    last: u16,
    /// Positions of other shards than the first that the client was told elsewhere.
    given: Vec<Token>,
    coordinator: writing::Coordinator,
    copy: Option<Box<copy::ShardedCopy>>,
}

impl Hands {
    pub fn new(
        shared: Arc<Shared>,
        user: Arc<User>,
        database: &str,
        cancellation: Cancellation,
    ) -> Self {
        let mark = user.mark(database);
        let first = Backend::new(shared.clone(), database, mark, cancellation.clone());
        Self {
            directory: shared.directory.clone(),
            shared,
            user,
            database: database.to_owned(),
            cancellation,
            first,
            others: BTreeMap::new(),
            open_at: None,
            open_slot: None,
            is_repeatable: false,
            changed_schema: false,
            snapshots: snapshots::Snapshots::default(),
            last: 0,
            given: Vec::new(),
            coordinator: writing::Coordinator::default(),
            copy: None,
        }
    }

    /// Reads of other shards than the first are as fresh as these positions from now on.
    pub fn give(&mut self, tokens: Vec<Token>) {
        self.given = tokens;
    }

    /// What has been seen of other shards than the first, here and elsewhere.
    pub fn seen_of_others(&self) -> Vec<Token> {
        let mut seen = self.user.seen_of_others(&self.database);
        for given in &self.given {
            match seen.iter_mut().find(|known| known.shard == given.shard) {
                Some(known) => *known = later(*known, *given),
                None => seen.push(*given),
            }
        }
        seen
    }

    /// The node that did the last operation, if that was not this one.
    pub fn other_node(&self) -> Option<NodeId> {
        self.others.get(&self.last).unwrap_or(&self.first).other_node()
    }

    /// Whether a transaction is open at the database.
    pub fn has_transaction(&self) -> bool {
        self.first.has_transaction()
            || self.others.values().any(Backend::has_transaction)
            || !self.snapshots.held.is_empty()
    }

    /// How long the advisory locks live that the session has.
    pub fn lock_life(&self) -> Option<LockLife> {
        self.first.lock_life()
    }

    /// Returns when the session has lost locks that it believes to have.
    pub async fn locks_lost(&mut self) -> SqlError {
        self.first.locks_lost().await
    }

    /// Changes when the client cancels what is done from now on.
    pub fn canceled(&self) -> watch::Receiver<u64> {
        self.cancellation.listen()
    }

    /// Which tables of the database were written when. Nothing if no primary says so in time,
    /// or the database has several.
    pub async fn writes(&mut self, limit: Duration) -> Option<Writes> {
        if self.is_spread() {
            return None;
        }
        self.first.perform(Operation::Writes, Some(limit)).await.ok()?.writes
    }

    /// The session ends: what is open is rolled back.
    pub async fn close(&mut self) {
        self.snapshots.held.clear();
        self.first.close().await;
        for other in self.others.values_mut() {
            other.close().await;
        }
        self.coordinator = writing::Coordinator::default();
    }

    fn is_spread(&self) -> bool {
        let directory = self.directory.borrow();
        directory.databases.get(&self.database).is_some_and(|it| it.slots.len() > 1)
    }

    /// Has something done, within a time limit if there is one.
    ///
    /// # Errors
    /// What the client is told.
    pub async fn perform(
        &mut self,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let ends = matches!(operation, Operation::Commit | Operation::Rollback);
        let home = self.open_at.or(self.first.has_transaction().then_some(0)).filter(|_| !ends);
        self.take_abort(home);
        let done = self.dispatch(operation, limit).await;
        // The router handles some errors by trying again. If such an error has aborted the
        // transaction, the new attempt ran without the transaction's earlier writes.
        if self.take_abort(home) && (done.is_ok() || self.has_transaction()) {
            self.abort_copy();
            let _ = Box::pin(self.dispatch(Operation::Rollback, limit)).await;
            return done.and(Err(writing::try_again("a shard has aborted the transaction")));
        }
        done
    }

    /// Whether a read on any shard has fallen back since the last call.
    pub fn take_fallback(&mut self) -> bool {
        let backends = std::iter::once(&mut self.first).chain(self.others.values_mut());
        backends.fold(false, |any, backend| any | std::mem::take(&mut backend.fell_back))
    }

    /// Whether a shard has aborted a transaction since the last call.
    fn take_abort(&mut self, shard: Option<u16>) -> bool {
        let backend = shard.and_then(|shard| match shard {
            0 => Some(&mut self.first),
            _ => self.others.get_mut(&shard),
        });
        backend.is_some_and(|backend| std::mem::take(&mut backend.was_aborted))
    }

    async fn dispatch(
        &mut self,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        if let Some(copy) = self.copy.take() {
            return self.continue_copy(copy, operation, limit).await;
        }
        self.note_isolation(&operation);
        let has_snapshots = !self.snapshots.held.is_empty();
        if has_snapshots && matches!(operation, Operation::Commit | Operation::Rollback) {
            return Box::pin(self.end_snapshots(operation, limit)).await;
        }
        if self.open_at.is_none() && !has_snapshots && !self.is_spread() {
            let had_transaction = self.first.has_transaction();
            let done = self.first.perform(operation.clone(), limit).await;
            match &done {
                // It was split, and this node has not heard of it yet.
                Err(error)
                    if [SqlState::ROWS_ELSEWHERE, SqlState::NEEDS_COORDINATION]
                        .contains(&error.state) => {}
                _ => return done,
            }
            if had_transaction {
                return Err(moved_away());
            }
            self.first.close_transaction().await;
        }
        // Most databases are not, and their sessions need not have room for it.
        let done = Box::pin(self.spread(operation, limit)).await;
        Box::pin(self.release_others()).await;
        done
    }

    fn shard(&mut self, shard: u16) -> &mut Backend {
        self.last = shard;
        if shard == 0 {
            return &mut self.first;
        }
        let (shared, user) = (&self.shared, &self.user);
        let (database, cancellation) = (&self.database, &self.cancellation);
        self.others.entry(shard).or_insert_with(|| {
            let name = shard_name(database, shard);
            let mark = user.mark(&name);
            Backend::new(shared.clone(), &name, mark, cancellation.clone())
        })
    }

    /// Every shard that exists. One whose group is still being created has no rows.
    fn shards(&self) -> Vec<u16> {
        let directory = self.directory.borrow();
        let database = directory.databases.get(&self.database);
        let others = database.into_iter().flat_map(|it| it.slots.keys().copied());
        let exists = |shard: &u16| {
            *shard != 0 && directory.databases.contains_key(&shard_name(&self.database, *shard))
        };
        std::iter::once(0).chain(others.filter(exists)).collect()
    }

    /// The shards that have slots, or are about to get some.
    fn shards_with_slots(&self) -> Vec<u16> {
        let mut shards = self.shards();
        if let Some(database) = self.directory.borrow().databases.get(&self.database) {
            let maps = [&database.slots, &database.assigned];
            let has_slots =
                |shard| maps.iter().any(|it| it.get(&shard).is_some_and(|it| !it.is_empty()));
            shards.retain(|shard| *shard == 0 || has_slots(*shard));
        }
        shards
    }

    fn owner(&self, slot: u16) -> Option<u16> {
        let directory = self.directory.borrow();
        let slots = &directory.databases.get(&self.database)?.slots;
        // The last merge can finish during a statement or a transaction.
        if slots.is_empty() {
            return Some(0);
        }
        slots.iter().find(|(_, slots)| slots.contains(slot)).map(|(shard, _)| *shard)
    }

    /// The shard to which a slot is moving, and may have moved without a report so far.
    fn destination(&self, slot: u16) -> Option<u16> {
        let (owner, directory) = (self.owner(slot), self.directory.borrow());
        let mut assigned = directory.databases.get(&self.database)?.assigned.iter();
        assigned.find(|it| Some(*it.0) != owner && it.1.contains(slot)).map(|it| *it.0)
    }

    async fn spread(
        &mut self,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        // Begun before the database was split.
        if self.open_at.is_none() && self.first.has_transaction() {
            self.open_at = Some(0);
        }
        let (operation, sequel) = Box::pin(self.with_key(operation)).await?;
        match &operation {
            Operation::Read { call, .. } | Operation::Write(call) | Operation::Run { call, .. } => {
                let call = Arc::clone(call);
                let done = self.route_and_coordinate(&call, operation, limit).await?;
                self.follow_up(&call, sequel, done).await
            }
            Operation::CopyIn { call, .. } => {
                let call = Arc::clone(call);
                self.coordinator.copy = Some(Arc::clone(&call));
                self.copy_in(&call, operation, limit).await
            }
            Operation::CopyDone => {
                let done = self.shard(self.open_at.unwrap_or(0)).perform(operation, limit).await?;
                Box::pin(self.after_copy(limit)).await.map(|()| done)
            }
            Operation::RollbackTo(_) if self.coordinator.broadcast.is_some() => {
                let done = self.shard(0).perform(operation, limit).await?;
                Box::pin(self.rewind_broadcast(limit)).await.map_err(writing::for_client)?;
                Ok(done)
            }
            Operation::Alone(call) => {
                let call = internal(call);
                for shard in self.shards().into_iter().rev().filter(|shard| *shard != 0) {
                    let alone = Operation::Alone(Arc::clone(&call));
                    self.shard(shard).perform(alone, limit).await?;
                }
                self.shard(0).perform(Operation::Alone(call), limit).await
            }
            Operation::Lock { .. } | Operation::EndLocks => {
                self.shard(0).perform(operation, limit).await
            }
            Operation::Commit | Operation::Rollback => self.end(operation, limit).await,
            _ => {
                let shard = self.open_at.unwrap_or(0);
                self.shard(shard).perform(operation, limit).await
            }
        }
    }

    async fn end(
        &mut self,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let commits = matches!(operation, Operation::Commit);
        let changed =
            std::mem::take(&mut self.changed_schema) && self.coordinator.broadcast.is_none();
        // One that has only read has nothing open anywhere.
        let Some(shard) = self.open_at.take() else { return Ok(Answer::empty(&self.shared.spool)) };
        let ended = Box::pin(self.end_everywhere(shard, operation, limit)).await;
        // Preparing the commit has noted the transaction again.
        self.open_at = None;
        Box::pin(self.release_others()).await;
        let ended = ended.map_err(writing::for_client)?;
        if commits && changed {
            self.follow(limit).await?;
        }
        Ok(ended)
    }

    /// Every shard gets the schema that shard 0 has now.
    async fn follow(&mut self, limit: Option<Duration>) -> Result<(), SqlError> {
        self.shared.catalogs.forget(&self.database);
        let context =
            Context { is_internal: true, ..Context::new(&self.user.name, &self.database) };
        for shard in self.shards().into_iter().filter(|shard| *shard != 0) {
            self.shard(shard);
            let Some(other) = self.others.get_mut(&shard) else { continue };
            // The shard's keeper tries again, and reports a failure.
            let _ = keeper::catch_up(&mut self.first, other, &context, limit).await;
        }
        Ok(())
    }

    async fn catalog(&mut self) -> Result<Arc<Catalog>, SqlError> {
        if let Some(known) = self.shared.catalogs.get(&self.database) {
            return Ok(known);
        }
        let context = Context::new(&self.user.name, &self.database);
        let catalog = Arc::new(asking::schema(&mut self.first, &context).await?.1);
        self.shared.catalogs.keep(&self.database, &catalog);
        Ok(catalog)
    }
}

fn elsewhere() -> SqlError {
    SqlError::new(SqlState::ROWS_ELSEWHERE, "the rows are being moved to another shard")
}

/// A merge can delete a shard while a statement waits for its primary. The statement has not run.
fn merged_away(shard: u16, error: SqlError) -> SqlError {
    if shard != 0 && error.state == SqlState::UNDEFINED_DATABASE { elsewhere() } else { error }
}

fn moved_away() -> SqlError {
    SqlError::new(
        SqlState::SERIALIZATION_FAILURE,
        "rows of the transaction have moved to another shard; the transaction was rolled back",
    )
    .hint("retry the transaction")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_that_waited_for_the_writer_is_still_retried_until_its_timeout() {
        let start = Instant::now();
        let mut retries = Retries::new(None, start);
        assert!(retries.allows_another(start + PATIENCE * 2));
        assert!(!retries.allows_another(start + PATIENCE * 3));
        assert!(!Retries::new(Some(LOOK), start).allows_another(start + LOOK));
    }
}
