//! Keeps the planner statistics of an embedded database's shard current, on its primary, and
//! upgrades the tables and views of earlier releases.

// `SqlError` is large, and these are not hot paths.
#![allow(clippy::result_large_err)]

use std::collections::HashMap;
use std::time::Duration;

use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use rung_shard::{Cancel, ReadLevel, Shard, ShardError, Turn};
use rung_sql::statistics::{self, Drift, TableStatistics};
use rung_sql::{Executor, RelationKind, SqlError};
use tokio::time::Instant;

/// The pause after a pass is this multiple of the time that it spent sampling, within the bounds.
const PAUSE_FACTOR: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(20);
/// New statistics make every connection reload the schema, so small changes wait this long.
const MINOR_INTERVAL: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(600);
/// A table is sampled again after this many changed rows in the shard, plus a tenth of its own.
const MIN_CHANGES: u64 = 500;
const UPGRADE_FAILED: &str = "cannot upgrade a relation; remove duplicates such as 5 and 5.0";

pub fn spec(shard: Shard) -> ChildSpec {
    let create = move |cx: &Context<Progress>| {
        cx.notify(Progress { is_pending: true, ..Progress::default() });
        Analyzer { shard: shard.clone() }
    };
    ChildSpec::actor("analyzer", create).never_give_up()
}

struct Analyzer {
    shard: Shard,
}

/// What one pass hands to the next.
#[derive(Default)]
struct Progress {
    /// The epoch,  the catalog's version, and whether statistics exist.
    /// All tables are due when one of them changes.
    basis: (u64, u64, bool),
    /// By table: the writer's count of changed rows at the last sample, and the table's rows.
    sampled: HashMap<String, (u64, u64)>,
    /// The shard's position at the last pass.
    sequence: u64,
    pause: Duration,
    stored_at: Option<Instant>,
    /// Tables with a minor drift, which wait for [`MINOR_INTERVAL`].
    deferred: HashMap<String, TableStatistics>,
    /// Whether the upgrade has run on this basis. It waits for the cluster's format.
    has_tried_upgrade: bool,
    /// Whether another pass is needed even without a write.
    is_pending: bool,
}

impl Actor for Analyzer {
    type Message = Progress;

    async fn handle(&mut self, mut progress: Progress, cx: &Context<Progress>) -> TaskResult {
        let shard = self.shard.clone();
        cx.pipe(async move {
            if !progress.is_pending {
                // `shard` keeps the sender alive.
                let _ = shard.settled().wait_for(|it| it.sequence != progress.sequence).await;
            }
            tokio::time::sleep(std::mem::take(&mut progress.pause).clamp(MIN_PAUSE, MAX_PAUSE))
                .await;
            if let Err(error) = progress.pass(&shard).await {
                tracing::info!(role = "db", ?shard, %error, "postponed the planner statistics");
                tokio::time::sleep(MINOR_INTERVAL).await;
                return Progress { is_pending: true, ..Progress::default() };
            }
            progress
        });
        Ok(())
    }
}

impl Progress {
    async fn pass(&mut self, shard: &Shard) -> Result<(), ShardError> {
        let position = shard.position();
        (self.sequence, self.is_pending) = (position.sequence, false);
        let (catalog, exist) =
            read(shard, |it| Ok((it.catalog()?, statistics::exist(it.connection())?))).await?;
        if catalog.has_moved || catalog.relations.is_empty() {
            return Ok(());
        }
        let changes =
            shard.write_in_background(TIMEOUT, |it| Ok(it.connection().total_changes())).await?;
        let basis = (position.epoch, catalog.version, exist);
        if std::mem::replace(&mut self.basis, basis) != basis {
            self.has_tried_upgrade = false;
            self.sampled.clear();
            self.deferred.clear();
        }
        if !self.has_tried_upgrade {
            let failures = shard.write_in_background(TIMEOUT, Executor::upgrade_relations).await?;
            self.has_tried_upgrade = failures.is_some();
            for (relation, error) in failures.iter().flatten() {
                tracing::error!(role = "db", ?shard, relation, %error, "{UPGRADE_FAILED}");
            }
        }
        let mut must_store = self.stored_at.is_none_or(|at| at.elapsed() >= MINOR_INTERVAL);
        for table in catalog.relations.values().filter(|it| it.kind == RelationKind::Table) {
            let last = self.sampled.get(&table.name);
            if last.is_some_and(|(at, rows)| changes.abs_diff(*at) < MIN_CHANGES + rows / 10) {
                continue;
            }
            let (name, started) = (table.name.clone(), Instant::now());
            let (drift, sample) = read(shard, move |executor| {
                let sample = TableStatistics::sample(executor.connection(), &name)?;
                Ok((sample.drift(executor.connection())?, sample))
            })
            .await?;
            self.sampled.insert(table.name.clone(), (changes, sample.rows()));
            must_store |= drift == Drift::Major;
            match drift {
                Drift::None => self.deferred.remove(&table.name),
                _ => self.deferred.insert(table.name.clone(), sample),
            };
            self.pause += started.elapsed() * PAUSE_FACTOR;
        }
        if must_store && !self.deferred.is_empty() {
            let samples: Vec<_> = self.deferred.drain().map(|(_, sample)| sample).collect();
            // After a schema change, the next pass samples all tables again.
            let store = move |it: &mut Executor| match it.catalog()?.version == catalog.version {
                true => statistics::store(it.connection(), &samples),
                false => Ok(()),
            };
            shard.write_in_background(TIMEOUT, store).await?;
            self.stored_at = Some(Instant::now());
        }
        self.is_pending = !self.deferred.is_empty() || !self.has_tried_upgrade;
        Ok(())
    }
}

/// Reads on a thread for long reads, never on the actor's.
async fn read<R: Send + 'static>(
    shard: &Shard,
    work: impl Fn(&mut Executor) -> Result<R, SqlError> + Send + 'static,
) -> Result<R, ShardError> {
    let work = move |executor: &mut Executor, turn: &Turn| {
        turn.move_to_thread();
        turn.may_block().then(|| work(executor))
    };
    let (result, _) = shard.read(ReadLevel::Any, TIMEOUT, &Cancel::new(), work).await?;
    result.ok_or(ShardError::Canceled)?.map_err(|error| ShardError::Refused(Box::new(error)))
}
