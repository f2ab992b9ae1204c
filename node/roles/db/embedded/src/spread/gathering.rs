//! Reads about rows of several shards: the rows come together in memory, where the
//! statement is executed as it is.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use rung_sql::sharding::{
    Gather, Gathering, Given, SCHEMA_NOTICE, SLOTS, Scratch, SlotSet, gathering, read_catalog,
};
use rung_sql::{Catalog, Context, Kind, SqlError, SqlState};
use tokio::task::{JoinError, spawn_blocking};

use super::asking::{fields, messages};
use super::{Hands, LOOK, PATIENCE, elsewhere};
use crate::backend::{Answer, Backend, Call, Level, Open, Operation, internal_call};
use crate::rows::Rows;

/// `DataRow` messages of one table, from each shard that was read.
type Parts = Vec<Vec<u8>>;

impl Hands {
    /// Executes a read on the rows of all shards, as the session's transaction sees them.
    pub(super) async fn gather(
        &mut self,
        call: &Arc<Call>,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let deadline = Instant::now() + limit.unwrap_or(self.shared.config.limits.statement);
        if let Some(answer) = self.export(call, deadline).boxed().await? {
            return Ok(answer);
        }
        let (mut catalog, mut is_fresh) = (self.routing_catalog(&call.context).await?, false);
        loop {
            let (parameters, context) = (&call.parameters, &call.context);
            let given = Given { types: &call.types, parameters, context };
            let fetched = match gathering(&call.statement, &given, &catalog) {
                Ok(plan) => self.fetch(plan, call, catalog.version, deadline).await,
                Err(error) => Err(error),
            };
            // The cached schema may be older than a migration that ran through another node.
            let error = match fetched {
                Ok(Some((plan, parts))) => {
                    return self.execute(plan, parts, catalog, call, deadline).await;
                }
                Ok(None) if Instant::now() < deadline => None,
                Ok(None) => return Err(timed_out()),
                Err(error) if !is_fresh && is_about_schema(&error) => Some(error),
                Err(error) => return Err(error),
            };
            let version = catalog.version;
            (catalog, is_fresh) = (self.fresh_catalog(context).boxed().await?, true);
            if let Some(error) = error.filter(|_| catalog.version == version) {
                return Err(error);
            }
        }
    }

    /// The schema to route by: the cached one, unless the transaction has changed it.
    pub(super) async fn routing_catalog(
        &mut self,
        context: &Context,
    ) -> Result<Arc<Catalog>, SqlError> {
        match self.changed_schema && self.first.has_transaction() {
            true => self.fresh_catalog(context).boxed().await,
            false => self.catalog().await,
        }
    }

    /// The schema as a read of shard 0 sees it now.
    pub(super) async fn fresh_catalog(
        &mut self,
        context: &Context,
    ) -> Result<Arc<Catalog>, SqlError> {
        self.shared.catalogs.forget(&self.database);
        if !self.first.has_transaction() && self.snapshots.held.is_empty() {
            return self.catalog().await;
        }
        let answer = self.read_one(0, &internal_call("RUNG SHARD SCHEMA", context)?, None).await?;
        let text = fields(&answer.rows)?.into_iter().flatten().next().unwrap_or_default();
        Ok(Arc::new(read_catalog(&String::from_utf8_lossy(&text))?))
    }

    /// The rows of each table. `None` if shard 0 has another schema version than the plan.
    async fn fetch(
        &mut self,
        plan: Gathering,
        call: &Call,
        version: u64,
        deadline: Instant,
    ) -> Result<Option<(Gathering, Vec<Parts>)>, SqlError> {
        let mut parts = Vec::new();
        for table in &plan.tables {
            let mut query = internal_call(&table.text, &call.context)?;
            let own = Arc::make_mut(&mut query);
            (own.types, own.parameters) = (plan.types.clone().into(), call.parameters.clone());
            let answers = self.rows_of(table, &query, deadline).await?;
            let notices = answers.first().into_iter().flat_map(|it| &it.complete.notices);
            let mut versions = notices.filter_map(|it| it.strip_prefix(SCHEMA_NOTICE));
            if versions.any(|reported| reported.parse() != Ok(version)) {
                return Ok(None);
            }
            parts.push(answers.iter().map(|it| messages(&it.rows)).collect::<Result<_, _>>()?);
        }
        Ok(Some((plan, parts)))
    }

    /// The rows of a table from each shard that has some, shard 0 first. Each row is there once.
    pub(super) async fn rows_of(
        &mut self,
        table: &Gather,
        query: &Arc<Call>,
        deadline: Instant,
    ) -> Result<Vec<Answer>, SqlError> {
        let until = deadline.min(Instant::now() + PATIENCE);
        let mut is_first = true;
        loop {
            let shards = match (table.is_keyed, self.snapshots.held.is_empty()) {
                (false, _) => vec![0],
                // An empty shard without a primary must not delay the read.
                (true, true) if std::mem::take(&mut is_first) => self.shards_with_slots(),
                (true, true) => self.shards(),
                (true, false) => self.snapshots.held.keys().copied().collect(),
            };
            for shard in &shards {
                self.note_read(*shard, &table.table)?;
            }
            let limit = deadline.saturating_duration_since(Instant::now());
            let (mut answers, mut failure) = (Vec::new(), None);
            for result in self.read_each(&shards, query, Some(limit)).await? {
                match result {
                    Ok(answer) => answers.push(answer),
                    Err(error) if !answers.is_empty() && may_be_empty(&error) => {
                        failure = Some(error)
                    }
                    Err(error) => return Err(error),
                }
            }
            if !table.is_keyed || covers_all_slots(&answers) {
                return Ok(answers);
            }
            // Early in the first split, shard 0 does not report its slots yet.
            let has_begun = answers.first().is_some_and(|it| !it.complete.notices.is_empty());
            if let Some(error) =
                failure.filter(|it| has_begun && it.state != SqlState::UNDEFINED_DATABASE)
            {
                return Err(error);
            }
            if Instant::now() >= until {
                return Err(elsewhere());
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Records that the transaction reads a table on a shard.
    ///
    /// # Errors
    /// 0A000 if that shard cannot see what the transaction has done to the table.
    pub(super) fn note_read(&mut self, shard: u16, table: &str) -> Result<(), SqlError> {
        if let Some(snapshot) = self.snapshots.held.get_mut(&shard) {
            snapshot.tables.insert(table.into());
        }
        let name = table.to_lowercase();
        let affects = |change: &String| {
            let mut words = change.split(|c: char| !c.is_alphanumeric() && c != '_');
            let is_plain = name.chars().all(|c| c.is_alphanumeric() || c == '_');
            words.any(|word| word == name || word == "cascade" && change.contains("truncate"))
                || !is_plain && change.contains(&name)
        };
        let is_behind = self.changed_schema
            && self.snapshots.schema_changes.iter().any(affects)
            && !self.shard(shard).has_transaction();
        match is_behind {
            false => Ok(()),
            true => Err(SqlError::not_supported(
                format!(
                    "reading \"{table}\" from several shards in the transaction that alters it"
                ),
                "Commit the schema change first.",
            )),
        }
    }

    pub(super) async fn read_one(
        &mut self,
        shard: u16,
        call: &Arc<Call>,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        self.read_each(&[shard], call, limit).await?.pop().ok_or_else(elsewhere)?
    }

    /// Runs a read on each shard: in the transaction if it is open there, else on the shard's
    /// snapshot if one is held, else on the latest commit.
    async fn read_each(
        &mut self,
        shards: &[u16],
        call: &Arc<Call>,
        limit: Option<Duration>,
    ) -> Result<Vec<Result<Answer, SqlError>>, SqlError> {
        for shard in shards {
            // A shard that is younger than the snapshots.
            if !self.snapshots.held.is_empty() && !self.snapshots.held.contains_key(shard) {
                return Err(elsewhere());
            }
            self.shard(*shard);
        }
        let open_at = self.open_at;
        let held = self.snapshots.held.iter_mut();
        let mut held: BTreeMap<u16, &mut Backend> =
            held.map(|(shard, snapshot)| (*shard, &mut snapshot.backend)).collect();
        let others = self.others.iter_mut().map(|(shard, backend)| (*shard, backend));
        let mut reads = Vec::new();
        for (shard, own) in std::iter::once((0, &mut self.first)).chain(others) {
            if !shards.contains(&shard) {
                continue;
            }
            let call = Arc::clone(call);
            let is_open = open_at == Some(shard) || own.has_transaction();
            reads.push(match held.remove(&shard) {
                _ if is_open => own.perform(Operation::Run { call, open: Open::Nothing }, limit),
                Some(held) => held.perform(Operation::Run { call, open: Open::Nothing }, limit),
                None => own.perform(Operation::Read { call, level: Level::Primary }, limit),
            });
        }
        Ok(join_all(reads).await)
    }

    /// Loads the rows into an in-memory database and executes the statement there.
    async fn execute(
        &self,
        plan: Gathering,
        parts: Vec<Parts>,
        schema: Arc<Catalog>,
        call: &Arc<Call>,
        deadline: Instant,
    ) -> Result<Answer, SqlError> {
        let Gathering { tables, catalog, statement, types } = plan;
        let (context, mut canceled) = (call.context.clone(), self.canceled());
        let load = move || {
            let mut scratch = Scratch::new(&catalog, &context)?;
            for (table, parts) in tables.iter().zip(parts) {
                parts.iter().try_for_each(|rows| scratch.load(table, rows, &context))?;
            }
            scratch.describe(schema)?;
            Ok::<_, SqlError>(Box::new(scratch))
        };
        let mut scratch = spawn_blocking(load).await.map_err(aborted)??;
        let interrupt = scratch.executor().connection().get_interrupt_handle();
        let (call, mut rows) = (Arc::clone(call), Rows::new(&self.shared.spool));
        let mut running = spawn_blocking(move || {
            rows.is_copy = matches!(call.statement.kind(), Kind::Copy(_));
            let Call { parameters, formats, context, .. } = &*call;
            let executor = scratch.executor();
            let complete =
                executor.execute(&statement, &types, parameters, formats, context, &mut rows)?;
            rows.check()?;
            Ok(Answer { complete, rows, description: None, token: None, writes: None })
        });
        let error = tokio::select! {
            done = &mut running => return done.map_err(aborted)?,
            () = tokio::time::sleep_until(deadline.into()) => timed_out(),
            _ = canceled.changed() => {
                SqlError::new(SqlState::QUERY_CANCELED, "canceling statement due to user request")
            }
        };
        // An interrupt that arrives before the statement has started has no effect.
        while !running.is_finished() {
            interrupt.interrupt();
            let _ = tokio::time::timeout(LOOK, &mut running).await;
        }
        Err(error)
    }
}

/// Whether the answers are about every slot once: some may have been on their way.
pub(super) fn covers_all_slots(answers: &[Answer]) -> bool {
    let mut seen = SlotSet::default();
    let mut count = 0;
    for slots in answers.iter().filter_map(|answer| answer.complete.notices.last()) {
        let Ok(slots) = slots.parse::<SlotSet>() else { return false };
        count += slots.len();
        slots.ranges().iter().for_each(|(first, last)| seen.insert(*first, *last));
    }
    count == usize::from(SLOTS) && seen.len() == count
}

/// Whether the error may come from a shard that a split is preparing or a merge has emptied.
fn may_be_empty(error: &SqlError) -> bool {
    [
        SqlState::UNDEFINED_DATABASE,
        SqlState::UNDEFINED_TABLE,
        SqlState::UNDEFINED_COLUMN,
        SqlState::CANNOT_CONNECT_NOW,
    ]
    .contains(&error.state)
}

/// Whether an outdated schema can cause the error: an unknown name, a wrong type, a refusal.
fn is_about_schema(error: &SqlError) -> bool {
    ["42", "22", "0A"].iter().any(|class| error.state.0.starts_with(class))
}

fn timed_out() -> SqlError {
    SqlError::new(SqlState::QUERY_CANCELED, "canceling statement due to statement timeout")
}

fn aborted(error: JoinError) -> SqlError {
    SqlError::new(SqlState::INTERNAL, error.to_string())
}
