//! Statements that a shard refuses to execute without the others, and the end of their
//! transactions. See `rung_sql::sharding::coordination` for the shard's side.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_sql::sharding::coordination::{Coordination, Need};
use rung_sql::{CopySource, Kind, SqlError, SqlState};

use super::broadcast::Broadcast;
use super::unique::ValueLocks;
use super::{Hands, LOOK, Retries, moved_away};
use crate::backend::{Answer, Backend, Call, Open, Operation};

/// What a transaction holds on other shards than its own.
#[derive(Default)]
pub(super) struct Coordinator {
    pub broadcast: Option<Box<Broadcast>>,
    pub locks: Option<Box<ValueLocks>>,
    /// The COPY FROM that is in progress.
    pub copy: Option<Arc<Call>>,
    /// A COPY is loading shards, whose uncommitted rows a probe must see.
    pub is_loading: bool,
    /// By shard and key, the highest reserved value that an uncommitted load has released.
    pub released: BTreeMap<(u16, u32), i64>,
    /// A statement of the client's transaction was coordinated, so it has opened the writer.
    was_coordinated: bool,
}

/// The same statement, marked as coordinated.
pub(super) fn coordinated(call: &Call, coordination: Coordination) -> Arc<Call> {
    let mut call = call.clone();
    call.context.coordination = Some(Arc::new(coordination));
    Arc::new(call)
}

/// A failure that a new attempt of the whole transaction may not have.
pub(super) fn try_again(reason: &str) -> SqlError {
    SqlError::new(SqlState::SERIALIZATION_FAILURE, format!("{reason}; nothing was changed"))
        .hint("Retry the transaction.")
}

/// Hides the states that only nodes understand.
pub(super) fn for_client(error: SqlError) -> SqlError {
    match error.state {
        SqlState::ROWS_ELSEWHERE => moved_away(),
        SqlState::NEEDS_COORDINATION => try_again("another shard changed during the transaction"),
        _ => error,
    }
}

impl Hands {
    /// Whether a statement was coordinated since the last call. If it failed, its changes remain
    /// on the shard until the transaction or a savepoint is rolled back there.
    pub fn take_coordinated(&mut self) -> bool {
        std::mem::take(&mut self.coordinator.was_coordinated)
    }

    /// Executes a statement where its rows are, with the other shards if it concerns them.
    pub(super) async fn route_and_coordinate(
        &mut self,
        call: &Arc<Call>,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let is_autocommit = matches!(operation, Operation::Write(_));
        let mut retries = Retries::new(limit, Instant::now());
        loop {
            let done = self.routed(call, operation.clone(), limit).await;
            let Some(need) = done.as_ref().err().and_then(Need::of) else { return done };
            self.coordinator.was_coordinated = !is_autocommit;
            let done = match need {
                Need::Broadcast => Box::pin(self.broadcast(call, limit)).await,
                Need::UniqueCheck { shard } => {
                    Box::pin(self.write_unique(call, shard, is_autocommit, limit)).await
                }
            };
            if !is_autocommit {
                return done.map_err(for_client);
            }
            let end = if done.is_ok() { Operation::Commit } else { Operation::Rollback };
            let ended = Box::pin(self.end(end, limit)).await;
            self.release_others().await;
            let done = done.map_err(for_client).and_then(|mut answer| {
                let ended = ended?;
                answer.token = ended.token;
                answer.complete.notices.extend(ended.complete.notices);
                Ok(answer)
            });
            let transient = [SqlState::SERIALIZATION_FAILURE, SqlState::DEADLOCK_DETECTED];
            match done {
                Err(error)
                    if transient.contains(&error.state)
                        && retries.allows_another(Instant::now()) =>
                {
                    tokio::time::sleep(LOOK.mul_f32(rand::random())).await;
                }
                done => return done,
            }
        }
    }

    /// Executes a statement in the transaction on a shard, which it opens if necessary.
    pub(super) async fn run_held(
        &mut self,
        shard: u16,
        call: Arc<Call>,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let backend = self.shard(shard);
        let open = match backend.has_transaction() {
            true => Open::Nothing,
            false => Open::Writer { savepoints: 0, repeatable: false },
        };
        let done = backend.perform(Operation::Run { call, open }, limit).await;
        self.open_at = self.shard(shard).has_transaction().then_some(shard);
        done
    }

    /// Sends the rows of a finished COPY to all shards if its table is a reference table.
    pub(super) async fn after_copy(&mut self, limit: Option<Duration>) -> Result<(), SqlError> {
        let Some(call) = self.coordinator.copy.take() else { return Ok(()) };
        let Kind::Copy(command) = call.statement.kind() else { return Ok(()) };
        match &command.source {
            CopySource::Table { table, .. } if self.open_at == Some(0) => {
                self.publish(table, &call.context, limit).await.map_err(for_client)
            }
            _ => Ok(()),
        }
    }

    /// Commits or rolls back the transaction on the shard where it is open, and on the others.
    pub(super) async fn end_everywhere(
        &mut self,
        shard: u16,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let prepared = match operation {
            Operation::Commit => self.prepare_commit(limit).await,
            _ => Ok(()),
        };
        if let Err(error) = prepared {
            self.shard(shard).close_transaction().await;
            return Err(error);
        }
        let commits = matches!(operation, Operation::Commit);
        let mut answer = self.shard(shard).perform(operation, limit).await?;
        if commits {
            answer.complete.notices.extend(self.commit_broadcast().await);
        }
        Ok(answer)
    }

    async fn prepare_commit(&mut self, limit: Option<Duration>) -> Result<(), SqlError> {
        self.prepare_broadcast(limit).await?;
        match &mut self.coordinator.locks {
            Some(locks) => locks.confirm().await,
            None => Ok(()),
        }
    }

    /// Releases what the transaction held on other shards, if it has ended or was lost.
    pub(super) async fn release_others(&mut self) {
        let own = self.open_at.map(|shard| self.others.get(&shard).unwrap_or(&self.first));
        if own.is_some_and(Backend::has_transaction) {
            return;
        }
        if self.coordinator.broadcast.is_some() {
            (self.open_at, self.changed_schema) = (None, false);
            self.abort_broadcast().await;
        }
        self.release_values().await;
    }
}
