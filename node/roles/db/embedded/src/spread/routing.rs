//! Runs a statement on the shard that has its rows.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use rung_sql::sharding::{Given, Route, Spread, key_named, relations_used, route, spread_of};
use rung_sql::{CopyDirection, Kind, SqlError, SqlState};

use super::{Hands, LOOK, Retries, elsewhere, merged_away, moved_away};
use crate::backend::{Answer, Call, Level, Open, Operation};
use crate::heat::ONE_IN;

impl Hands {
    pub(super) async fn route(&mut self, call: &Call) -> Result<Route, SqlError> {
        let (parameters, context) = (&call.parameters, &call.context);
        let given = Given { types: &call.types, parameters, context };
        let catalog = self.routing_catalog(context).await?;
        match route(&call.statement, &given, &catalog) {
            Ok(route) => Ok(route),
            // A shard checks a route, but nothing checks a refusal that an old schema caused.
            Err(_) => route(&call.statement, &given, &*self.fresh_catalog(context).boxed().await?),
        }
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
        let mut retries = Retries::new(limit, Instant::now());
        let (mut has_followed, mut tries_destination) = (false, false);
        loop {
            let had_transaction = self.has_transaction();
            let route = self.route(call).await?;
            let destination = if let Route::Slot(it) = route { self.destination(it) } else { None };
            let has_begun_there = self.open_at == destination
                && matches!(route, Route::Slot(slot) if self.open_slot == Some(slot));
            let shard = destination.filter(|_| tries_destination || has_begun_there);
            let done = self.run_on(route, shard, call, operation.clone(), limit).await;
            self.forget_lost_transaction();
            let Err(error) = &done else {
                if matches!(call.statement.kind(), Kind::Schema) {
                    match self.open_at {
                        Some(_) => self.note_schema_change(call, &done),
                        None => self.follow(limit).await?,
                    }
                }
                return done;
            };
            // It may be younger than what the shard knows of the schema.
            let is_unknown =
                [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_COLUMN].contains(&error.state);
            if is_unknown && self.last != 0 && !has_followed && !self.has_transaction() {
                has_followed = true;
                self.follow(limit).await?;
                continue;
            }
            if error.state != SqlState::ROWS_ELSEWHERE {
                return done;
            }
            if had_transaction || !retries.allows_another(Instant::now()) {
                return Err(moved_away());
            }
            if let Some(shard) = self.open_at.take() {
                let _ = self.shard(shard).perform(Operation::Rollback, limit).await;
            }
            tries_destination = destination.is_some() && !tries_destination;
            if tries_destination {
                continue;
            }
            self.shared.catalogs.forget(&self.database);
            let _ = tokio::time::timeout(LOOK, self.directory.changed()).await;
        }
    }

    async fn run_on(
        &mut self,
        route: Route,
        shard: Option<u16>,
        call: &Arc<Call>,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        // A read-only transaction, such as a dump, is likely to need every shard later.
        if matches!(operation, Operation::Run { open: Open::Snapshot(level), .. } if level != Level::Primary)
            && !matches!(route, Route::Slot(_))
        {
            self.snapshot_all(&call.context).boxed().await?;
        }
        if self.open_at.is_none() {
            self.open_slot = if let Route::Slot(slot) = route { Some(slot) } else { None };
        }
        let slot = match route {
            Route::Everywhere => return self.gather_isolated(call, limit).boxed().await,
            Route::Anywhere => {
                return self.open_here(self.open_at.unwrap_or(0), operation, limit).await;
            }
            Route::First => return self.open_here(0, operation, limit).await,
            Route::Slot(slot) => slot,
        };
        let shard = shard.or_else(|| self.owner(slot)).ok_or_else(elsewhere)?;
        if self.open_at.is_some_and(|at| at != shard) && self.open_slot == Some(slot) {
            return Err(moved_away());
        }
        if is_read(call) && self.needs_first_shard(shard, call).await? {
            return self.gather_isolated(call, limit).boxed().await;
        }
        let begun = Instant::now();
        let done = self.open_here(shard, operation, limit).await;
        let done = done.map_err(|error| merged_away(shard, error));
        if rand::random::<u8>().is_multiple_of(ONE_IN) {
            self.feel(call, begun.elapsed()).await;
        }
        done
    }

    /// Whether a read on a shard would miss what the transaction has written on shard 0: rows of
    /// a reference table, or the schema.
    async fn needs_first_shard(&mut self, shard: u16, call: &Call) -> Result<bool, SqlError> {
        if self.open_at != Some(0) || self.shard(shard).has_transaction() {
            return Ok(false);
        }
        let catalog = self.catalog().await?;
        let mut used = relations_used(&call.statement, &catalog).into_iter();
        Ok(self.changed_schema || used.any(|table| spread_of(table) == Some(Spread::Reference)))
    }

    /// Gathers a read at the session's isolation level.
    pub(super) async fn gather_isolated(
        &mut self,
        call: &Arc<Call>,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let default = call.context.settings.get("default_transaction_isolation");
        let is_own_transaction = !self.is_repeatable
            && !self.has_transaction()
            && default.is_some_and(|level| level == "repeatable read" || level == "serializable");
        if self.is_repeatable || is_own_transaction {
            self.snapshot_all(&call.context).await?;
        }
        let done = self.gather(call, limit).await;
        if is_own_transaction {
            self.snapshots.held.clear();
        }
        done
    }

    fn note_schema_change(&mut self, call: &Call, done: &Result<Answer, SqlError>) {
        self.changed_schema = true;
        let tag = done.as_ref().map_or("", |answer| &answer.complete.tag);
        // These change neither rows nor columns of an existing table.
        if !["CREATE", "COMMENT"].iter().any(|word| tag.starts_with(word)) {
            self.snapshots.schema_changes.push(call.statement.text().to_lowercase());
        }
    }

    /// A transaction that its shard has aborted is over on the other shards too.
    fn forget_lost_transaction(&mut self) {
        let Some(shard) = self.open_at else { return };
        let backend = if shard == 0 { Some(&self.first) } else { self.others.get(&shard) };
        if !backend.is_some_and(|backend| backend.has_transaction()) {
            self.open_at = None;
            self.snapshots.held.clear();
        }
    }

    /// Has a shard do it, as part of the transaction if one is open there.
    pub(super) async fn open_here(
        &mut self,
        shard: u16,
        mut operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let is_elsewhere = self.open_at.is_some_and(|at| at != shard);
        let opens = self.open_at.is_none();
        let done = match &mut operation {
            Operation::Run { call, open }
                if is_read(call)
                    && (is_elsewhere
                        || opens
                            && (*open == Open::Nothing || !self.snapshots.held.is_empty())) =>
            {
                return self.read_beside(shard, call, limit).boxed().await;
            }
            Operation::Run { .. } | Operation::CopyIn { .. } if is_elsewhere => {
                return Err(SqlError::not_supported(
                    "a transaction on several shards",
                    "In one transaction, write only rows with the same shard key, and no \
                     unsharded tables.",
                ));
            }
            Operation::Run { .. } | Operation::CopyIn { .. } if opens && self.is_repeatable => {
                self.open_repeatable(shard, operation, limit).boxed().await
            }
            Operation::Read {
                level: Level::Session(given) | Level::Current { token: given, .. },
                ..
            } if shard != 0 => {
                // What came with the statement is a position of shard 0.
                *given = self.given.iter().find(|token| token.shard == shard).copied();
                self.shard(shard).perform(operation, limit).await
            }
            _ => self.shard(shard).perform(operation, limit).await,
        };
        if self.shard(shard).has_transaction() {
            self.open_at = Some(shard);
        }
        self.forget_lost_transaction();
        done
    }

    /// A transaction's read on a shard that it does not write on.
    async fn read_beside(
        &mut self,
        shard: u16,
        call: &Arc<Call>,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        if self.is_repeatable {
            self.snapshot_all(&call.context).await?;
            let catalog = self.catalog().await?;
            for table in relations_used(&call.statement, &catalog) {
                self.note_read(shard, &table.name)?;
            }
        }
        self.read_one(shard, call, limit).await
    }
}

fn is_read(call: &Call) -> bool {
    match call.statement.kind() {
        Kind::Read => true,
        Kind::Copy(copy) => copy.direction == CopyDirection::Out,
        _ => false,
    }
}
