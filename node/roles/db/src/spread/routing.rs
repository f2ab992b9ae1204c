//! Runs a statement on the shard that has its rows.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_sql::sharding::{Given, Route, key_named, route};
use rung_sql::{Kind, SqlError, SqlState};

use super::{Hands, LOOK, PATIENCE, elsewhere, moved_away};
use crate::backend::{Answer, Call, Level, Open, Operation};
use crate::heat::ONE_IN;

impl Hands {
    pub(super) async fn route(&mut self, call: &Call) -> Result<Route, SqlError> {
        let catalog = self.catalog().await?;
        let (parameters, context) = (&call.parameters, &call.context);
        route(&call.statement, &Given { types: &call.types, parameters, context }, &catalog)
    }

    /// Remembers how long a statement with a key took.
    async fn feel(&mut self, call: &Call, took: Duration) {
        let Ok(catalog) = self.catalog().await else { return };
        let (parameters, context) = (&call.parameters, &call.context);
        let given = Given { types: &call.types, parameters, context };
        if let Some((table, key)) = key_named(&call.statement, &given, &catalog) {
            self.shared.heat.add(&self.database, table, key, took);
        }
    }

    /// Executes a statement where its rows are. While they are on their way it waits.
    pub(super) async fn routed(
        &mut self,
        call: &Arc<Call>,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let until = Instant::now() + limit.unwrap_or(PATIENCE).min(PATIENCE);
        let mut has_followed = false;
        loop {
            let had_transaction = self.open_at.is_some();
            let done = match self.route(call).await? {
                Route::Everywhere => self.gather(call, until).await,
                Route::Anywhere => {
                    self.open_here(self.open_at.unwrap_or(0), operation.clone(), limit).await
                }
                Route::First => self.open_here(0, operation.clone(), limit).await,
                Route::Slot(slot) => match self.owner(slot) {
                    Some(shard) => {
                        if !had_transaction {
                            self.open_slot = Some(slot);
                        }
                        let has_moved = self.open_at.is_some_and(|at| at != shard);
                        if has_moved && self.open_slot == Some(slot) {
                            return Err(moved_away());
                        }
                        let begun = Instant::now();
                        let done = self.open_here(shard, operation.clone(), limit).await;
                        if rand::random::<u8>().is_multiple_of(ONE_IN) {
                            self.feel(call, begun.elapsed()).await;
                        }
                        done
                    }
                    None => Err(elsewhere()),
                },
            };
            let Err(error) = &done else {
                if matches!(call.statement.kind(), Kind::Schema) {
                    match self.open_at {
                        Some(_) => self.changed_schema = true,
                        None => self.follow(limit).await?,
                    }
                }
                return done;
            };
            // It may be younger than what the shard knows of the schema.
            let is_unknown =
                [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_COLUMN].contains(&error.state);
            if is_unknown && self.last != 0 && !has_followed && self.open_at.is_none() {
                has_followed = true;
                self.follow(limit).await?;
                continue;
            }
            if error.state != SqlState::ROWS_ELSEWHERE {
                return done;
            }
            if had_transaction || Instant::now() >= until {
                return Err(moved_away());
            }
            if let Some(shard) = self.open_at.take() {
                let _ = self.shard(shard).perform(Operation::Rollback, limit).await;
            }
            self.shared.catalogs.forget(&self.database);
            let _ = tokio::time::timeout(LOOK, self.directory.changed()).await;
        }
    }

    /// Has a shard do it, as part of the transaction if one is open there.
    pub(super) async fn open_here(
        &mut self,
        shard: u16,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let mut operation = operation;
        if shard != 0
            && let Operation::Read { level: Level::Session(given), .. } = &mut operation
        {
            // What came with the statement is a position of shard 0.
            *given = self.given.iter().find(|token| token.shard == shard).copied();
        }
        let operation = match (operation, self.open_at) {
            (Operation::Run { call, .. }, open) if open.is_some_and(|at| at != shard) => {
                let reads = matches!(call.statement.kind(), Kind::Read);
                if !reads || self.is_repeatable {
                    return Err(SqlError::not_supported(
                        "a transaction on several shards",
                        "Write rows of one shard key in a transaction, and nothing that is not \
                         spread.",
                    ));
                }
                // Each statement of it sees what is committed then.
                Operation::Read { call, level: Level::Primary }
            }
            // Only gathered reads came before it.
            (Operation::Run { call, open: Open::Nothing }, None) => {
                Operation::Read { call, level: Level::Primary }
            }
            (operation, _) => operation,
        };
        match &operation {
            Operation::Run { open: Open::Writer { repeatable, .. }, .. } => {
                self.is_repeatable = *repeatable;
            }
            Operation::Run { open: Open::Snapshot(_), .. } => self.is_repeatable = true,
            _ => {}
        }
        let done = self.shard(shard).perform(operation, limit).await;
        if self.shard(shard).has_transaction() {
            self.open_at = Some(shard);
        } else if self.open_at == Some(shard) {
            self.open_at = None;
        }
        done
    }
}
