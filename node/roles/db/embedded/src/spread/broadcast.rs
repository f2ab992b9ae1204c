//! Changes of the schema and of reference tables, which every shard makes or none.
//!
//! The transaction holds the writer of shard 0, which orders all such changes, and then the
//! writers of the other shards. After each statement these apply the new entries of shard 0's
//! log without committing, so an error on any shard fails the statement. The commit of shard 0
//! decides: a shard that misses its own commit applies the entries from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rung_sql::sharding::coordination::{
    Checks, Coordination, Datum, Need, Probed, Request, Snapshot, TableRows,
};
use rung_sql::sharding::{ShareReport, SlotSet};
use rung_sql::{Context, Kind, SqlError, SqlState};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::asking::{self, held, log_entries, request_call, response, statement_call};
use super::writing::{coordinated, try_again};
use super::{Hands, LOOK, PATIENCE, ShardKeeper, keeper};
use crate::backend::{Answer, Backend, Call, Operation};

/// How often a shard that waits for slower ones is sent a request. It would abort an idle
/// transaction that blocks other writers.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// Values in one probe of a new unique index.
const PROBE_VALUES: usize = 20_000;

/// The state of a transaction that has changed what all shards have.
pub(super) struct Broadcast {
    /// Internal and coordinated, with the client's clock and settings.
    context: Context,
    /// The shards whose writers are held, as the transaction sees them.
    shards: BTreeMap<u16, ShareReport>,
    /// The log position of shard 0 before the transaction.
    base: Option<i64>,
    /// A log position that every shard with rows has committed.
    prune: i64,
    /// The unique keys that the transaction has created.
    created: BTreeSet<u32>,
}

impl Hands {
    /// Executes a statement on shard 0 and has the other shards apply its changes.
    pub(super) async fn broadcast(
        &mut self,
        call: &Call,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let context = self.join_broadcast(&call.context, limit).await?;
        let mut answer = self.run_one(0, coordinated(call, Coordination::default()), limit).await?;
        self.changed_schema |= matches!(call.statement.kind(), Kind::Schema);
        let checks = Checks::detach(&mut answer.complete)?;
        self.replicate(limit).await?;
        if checks.relocate {
            self.relocate(&context, limit).await?;
        }
        self.state()?.created.extend(&checks.validate);
        self.validate_keys(&checks.validate, limit).await?;
        Ok(answer)
    }

    /// Sends all rows of a table to the other shards if it is a reference table.
    pub(super) async fn publish(
        &mut self,
        table: &str,
        context: &Context,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let request = Request::Publish { table: table.to_owned() };
        match self.request_one(0, context, &request, limit).await {
            Err(error) if Need::of(&error).is_some() => {
                let context = self.join_broadcast(context, limit).await?;
                self.request_one::<()>(0, &context, &request, limit).await?;
                self.replicate(limit).await
            }
            done => done,
        }
    }

    /// Makes sure that the transaction holds all shards. Returns the context for requests.
    async fn join_broadcast(
        &mut self,
        context: &Context,
        limit: Option<Duration>,
    ) -> Result<Context, SqlError> {
        let coordination = Some(Arc::default());
        let context = Context { is_internal: true, coordination, ..context.clone() };
        let state = self.coordinator.broadcast.get_or_insert_with(|| {
            Box::new(Broadcast {
                context: context.clone(),
                shards: BTreeMap::new(),
                base: None,
                prune: i64::MAX,
                created: BTreeSet::new(),
            })
        });
        state.context = context.clone();
        self.enlist(limit).await?;
        Ok(context)
    }

    fn state(&mut self) -> Result<&mut Broadcast, SqlError> {
        let state = self.coordinator.broadcast.as_deref_mut();
        state.ok_or_else(|| try_again("the transaction is no longer open on the other shards"))
    }

    /// Holds the writers of shards that together own all slots, so that no row is in transit,
    /// and brings them to the log position of shard 0.
    async fn enlist(&mut self, limit: Option<Duration>) -> Result<(), SqlError> {
        let context = self.state()?.context.clone();
        let lock = request_call(&context, &Request::Lock)?;
        let mut has_restarted = self.state()?.shards.is_empty();
        let mut until = None;
        loop {
            let first = self.run_held(0, Arc::clone(&lock), limit).await?;
            let first: ShareReport = response(&first)?;
            let base = *self.state()?.base.get_or_insert(first.changes);
            let others = self.shards().into_iter().filter(|shard| *shard != 0);
            let jobs = others.map(|shard| (shard, held(Arc::clone(&lock)))).collect();
            let (mut reports, mut failure) = (BTreeMap::from([(0, first)]), None);
            for (shard, locked) in self.on_shards(jobs, limit).await {
                match locked.and_then(|answer| response::<ShareReport>(&answer)) {
                    Ok(report) if report.has_begun => drop(reports.insert(shard, report)),
                    Ok(_) => self.shard(shard).close_transaction().await,
                    Err(error) => {
                        self.shard(shard).close_transaction().await;
                        has_restarted = true;
                        failure = Some(error);
                    }
                }
            }
            let mut owned = SlotSet::default();
            let state = self.state()?;
            for slots in reports.values().filter_map(|it| it.slots.parse::<SlotSet>().ok()) {
                slots.ranges().iter().for_each(|(first, last)| owned.insert(*first, *last));
            }
            let with_rows = reports.values().filter(|report| !report.slots.is_empty());
            state.prune = with_rows.map(|it| it.changes).fold(state.prune.min(base), i64::min);
            state.shards = reports;
            if owned == SlotSet::all() {
                return self.catch_up_enlisted(has_restarted, limit).await;
            }
            let is_late = *until.get_or_insert(Instant::now() + PATIENCE) <= Instant::now();
            match failure {
                Some(error) if is_late || error.state == SqlState::QUERY_CANCELED => {
                    return Err(error);
                }
                None if is_late => return Err(try_again("rows are in transit between shards")),
                _ => {
                    self.deliver_parcels(&owned, base, limit).await?;
                    has_restarted = true;
                }
            }
        }
    }

    /// Delivers the missing slots, since their keeper may be waiting for a held shard. The
    /// destination is released to commit them; shard 0 takes them within the transaction.
    async fn deliver_parcels(
        &mut self,
        owned: &SlotSet,
        base: i64,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let (context, shards) = (self.state()?.context.clone(), self.state()?.shards.clone());
        for (source, report) in shards {
            for &(first, last, to) in report.parcels.iter().filter(|it| !owned.contains(it.0)) {
                if report.changes < base {
                    // Its keeper must recall the parcel.
                    self.shard(source).close_transaction().await;
                    continue;
                }
                let text = format!("RUNG SHARD PARCEL {first}");
                // If a step fails, the slots are still missing in the next round.
                let Ok(rows) = asking::value(self.shard(source), &context, &text).await else {
                    continue;
                };
                if to == 0 {
                    let text = format!("RUNG SHARD TAKE {first} {last} {}", report.changes);
                    self.run_held(0, statement_call(&context, &text, Some(rows))?, limit).await?;
                } else {
                    self.shard(to).close_transaction().await;
                    let mut keeper =
                        ShardKeeper::new(Arc::clone(&self.shared), &self.database, source);
                    let _ = Box::pin(keeper.hand_over((first, last, to), base, rows)).await;
                }
            }
        }
        tokio::time::sleep(LOOK).await;
        Ok(())
    }

    async fn catch_up_enlisted(
        &mut self,
        has_restarted: bool,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let shards = &self.state()?.shards;
        let senders = shards.iter().filter(|(_, report)| !report.parcels.is_empty());
        let senders = senders.map(|(shard, _)| (*shard, Request::ForgetParcels)).collect();
        let position = shards.get(&0).map(|first| first.changes);
        let is_behind = shards.values().any(|report| Some(report.changes) < position);
        self.request_each::<()>(senders, limit).await?;
        if is_behind {
            self.replicate(limit).await?;
        }
        // A shard that was released may have accepted rows since they were validated.
        let created: Vec<u32> = self.state()?.created.iter().copied().collect();
        self.validate_keys(if has_restarted { &created } else { &[] }, limit).await
    }

    /// Has every held shard apply the log entries that it lacks.
    async fn replicate(&mut self, limit: Option<Duration>) -> Result<(), SqlError> {
        let (context, shards) = (self.state()?.context.clone(), self.state()?.shards.clone());
        let with_rows = shards.iter().filter(|(shard, it)| **shard == 0 || !it.slots.is_empty());
        let after = with_rows.map(|(_, report)| report.changes).min().unwrap_or(0);
        let changes = statement_call(&context, &format!("RUNG SHARD CHANGES {after}"), None)?;
        let entries = log_entries(&self.run_held(0, changes, limit).await?)?;
        let position = entries.last().map_or(after, |(number, _)| *number);
        let mut requests = BTreeMap::new();
        for (shard, report) in shards.iter().filter(|(shard, _)| **shard != 0) {
            if report.changes < position && report.slots.is_empty() {
                let snapshot: Snapshot =
                    self.request_one(0, &context, &Request::Snapshot, limit).await?;
                requests.insert(*shard, Request::Reset(snapshot));
            } else if report.changes < position {
                requests.insert(*shard, Request::Follow { entries: entries.clone() });
            }
        }
        self.request_each::<()>(requests, limit).await?;
        self.state()?.shards.values_mut().for_each(|report| report.changes = position);
        Ok(())
    }

    /// Moves rows that are not on the shard of their key.
    async fn relocate(
        &mut self,
        context: &Context,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let requests = self.for_all(&Request::Misplaced)?;
        let misplaced = self.request_each::<Vec<TableRows>>(requests, limit).await?;
        for (from, tables) in misplaced.into_iter().filter(|(_, tables)| !tables.is_empty()) {
            self.request_one::<()>(0, context, &Request::Relocate { from, tables }, limit).await?;
            self.replicate(limit).await?;
        }
        Ok(())
    }

    /// Fails if two shards have the same value of one of these unique keys.
    async fn validate_keys(
        &mut self,
        keys: &[u32],
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let context = self.state()?.context.clone();
        let shards: Vec<u16> = self.state()?.shards.keys().copied().collect();
        for &oid in keys {
            for (position, shard) in shards.iter().enumerate().skip(1) {
                let values: Vec<Vec<Datum>> =
                    self.request_one(*shard, &context, &Request::Values { oid }, limit).await?;
                for values in values.chunks(PROBE_VALUES) {
                    let probe =
                        |shard: &u16| (*shard, Request::Probe { oid, values: values.into() });
                    let requests = shards[..position].iter().map(probe).collect();
                    let probed = self.request_each::<Probed>(requests, limit).await?;
                    if let Some(probed) = probed.values().find(|it| !it.found.is_empty()) {
                        return Err(probed.duplicated());
                    }
                }
            }
        }
        Ok(())
    }

    /// Fails unless every shard can commit.
    pub(super) async fn prepare_broadcast(
        &mut self,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        if self.coordinator.broadcast.is_none() {
            return Ok(());
        }
        self.enlist(limit).await?;
        let prune = self.state()?.prune;
        let requests = self.for_all(&Request::Prepare { prune })?;
        self.request_each::<()>(requests, limit).await.map(drop)
    }

    /// Commits the other shards after shard 0. Returns notices about those that are behind.
    pub(super) async fn commit_broadcast(&mut self) -> Vec<String> {
        let Some(state) = self.coordinator.broadcast.take() else { return Vec::new() };
        self.shared.catalogs.forget(&self.database);
        let others = self.others.iter_mut().filter(|(_, backend)| backend.has_transaction());
        let commits = others.map(|(shard, backend)| async move {
            (*shard, backend.perform(Operation::Commit, Some(PATIENCE)).await)
        });
        let context = Context { coordination: None, ..state.context };
        let mut notices = Vec::new();
        for (shard, committed) in join_all(commits).await {
            let (Err(_), Some(backend)) = (committed, self.others.get_mut(&shard)) else {
                continue;
            };
            let caught_up = keeper::catch_up(&mut self.first, backend, &context, Some(PATIENCE));
            if let Err(error) = caught_up.await {
                notices.push(format!("shard {shard} will apply the change later: {error}"));
            }
        }
        notices
    }

    pub(super) async fn abort_broadcast(&mut self) {
        if self.coordinator.broadcast.take().is_some() {
            join_all(self.others.values_mut().map(Backend::close_transaction)).await;
        }
    }

    /// Shard 0 was rolled back to a savepoint: the others begin again from what remains of its log.
    pub(super) async fn rewind_broadcast(
        &mut self,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let Some(state) = &mut self.coordinator.broadcast else { return Ok(()) };
        state.shards.clear();
        join_all(self.others.values_mut().map(Backend::close_transaction)).await;
        self.enlist(limit).await
    }

    fn for_all(&mut self, request: &Request) -> Result<BTreeMap<u16, Request>, SqlError> {
        Ok(self.state()?.shards.keys().map(|shard| (*shard, request.clone())).collect())
    }

    async fn request_one<T: DeserializeOwned>(
        &mut self,
        shard: u16,
        context: &Context,
        request: &Request,
        limit: Option<Duration>,
    ) -> Result<T, SqlError> {
        response(&self.run_one(shard, request_call(context, request)?, limit).await?)
    }

    /// Executes a statement on one held shard.
    async fn run_one(
        &mut self,
        shard: u16,
        call: Arc<Call>,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let jobs = BTreeMap::from([(shard, asking::within(call))]);
        let answer = self.on_shards(jobs, limit).await.remove(&shard);
        answer.ok_or_else(|| try_again("a shard did not respond"))?
    }

    /// Sends requests to held shards at the same time.
    async fn request_each<T: DeserializeOwned>(
        &mut self,
        requests: BTreeMap<u16, Request>,
        limit: Option<Duration>,
    ) -> Result<BTreeMap<u16, T>, SqlError> {
        let mut jobs = BTreeMap::new();
        for (shard, request) in requests {
            jobs.insert(shard, asking::within(request_call(&self.state()?.context, &request)?));
        }
        let answers = self.on_shards(jobs, limit).await.into_iter();
        answers.map(|(shard, answer)| Ok((shard, response(&answer?)?))).collect()
    }

    /// Performs one operation on each of some shards, and keeps the held ones alive meanwhile.
    pub(super) async fn on_shards(
        &mut self,
        mut jobs: BTreeMap<u16, Operation>,
        limit: Option<Duration>,
    ) -> BTreeMap<u16, Result<Answer, SqlError>> {
        for shard in jobs.keys() {
            self.shard(*shard);
        }
        let state = self.coordinator.broadcast.as_ref();
        let ping = state.and_then(|state| request_call(&state.context, &Request::Lock).ok());
        let (running, ping) = (&watch::Sender::new(jobs.len()), &ping);
        let others = self.others.iter_mut().map(|(shard, backend)| (*shard, backend));
        let work = std::iter::once((0, &mut self.first)).chain(others).map(|(shard, backend)| {
            let job = jobs.remove(&shard);
            async move {
                let mut done = None;
                if let Some(job) = job {
                    done = Some((shard, Box::pin(backend.perform(job, limit)).await));
                    running.send_modify(|count| *count -= 1);
                }
                let mut running = running.subscribe();
                while let Some(ping) = ping.as_ref().filter(|_| backend.has_transaction()) {
                    let all_done = async { running.wait_for(|count| *count == 0).await.is_ok() };
                    if tokio::time::timeout(KEEPALIVE, all_done).await.is_ok() {
                        break;
                    }
                    // A transaction that is lost fails its next request.
                    let ping = asking::within(Arc::clone(ping));
                    let _ = Box::pin(backend.perform(ping, Some(PATIENCE))).await;
                }
                done
            }
        });
        join_all(work).await.into_iter().flatten().collect()
    }
}
