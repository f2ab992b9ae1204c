//! The engine of the `storage` actor: when its replicas need a pass, and which of them.

use std::time::Duration;

use rung_api::NodeState;
use rung_api::soft::CopyState;
use rung_control_plane::state::StoreKind;
use rung_proto::GroupId;
use rung_runtime::{ChildSpec, Context, TaskResult, Timer};
use tokio::time::Instant;

use super::replica::EmbeddedReplica;
use crate::embedded::changes::{affected_groups, concerns_routes, concerns_stores};
use crate::embedded::reconcile::placement;
use crate::embedded::recover;
use crate::local::replicas::{LocalReplica, ReplicaRecord, Storage};
use crate::local::tell::Told;
use crate::supervisor::INTERVAL;
use crate::supervisor::Observed;
use crate::supervisor::{self, Actors, Engine, Event, Pass};

/// How long passes continue after the last activity. A primary reports a lost quorum within it.
pub const ACTIVE_PERIOD: Duration = Duration::from_secs(3);
/// How often the positions of healthy replicas are published, unless an operation is running.
pub const POSITION_INTERVAL: Duration = Duration::from_secs(2);
/// Free disk space is measured early only after the log has grown by this much.
const MEASURE_AFTER_BYTES: u64 = 1 << 20;
/// How often every replica is reconciled, for inputs that are not urgent, such as backup progress.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

pub fn spec(storage: &Storage) -> ChildSpec {
    let (host, storage) = (&storage.host, storage.clone());
    supervisor::spec("storage", host, move |cx| {
        cx.watch(storage.host.soft.watch_mine(), || Event::SoftStateChanged);
        cx.watch(storage.replicas.subscribe(), || Event::ReconcileAll);
        cx.watch(storage.external.subscribe(), || Event::Reconcile);
        cx.watch(storage.external.subscribe(), || Event::Activity);
        cx.watch(storage.backups.target(), || Event::ReconcileAll);
        cx.watch(storage.activity.subscribe(), || Event::Activity);
        cx.watch(storage.progress.subscribe(), || Event::Progress);
        cx.watch(storage.archives.subscribe(), || Event::Activity);
        cx.watch(storage.scrubs.subscribe(), || Event::Activity);
        cx.every(RESYNC_INTERVAL, || Event::ReconcileAll);
        cx.spawn(watch_free_space(storage.clone()));
        Manager {
            storage: storage.clone(),

            published: Told::default(),
            next_pass: cx.timer(|| Event::Reconcile),
            last_pass: Instant::now(),
            last_activity: Instant::now(),
        }
    })
}

struct Manager {
    storage: Storage,

    next_pass: Timer,
    last_pass: Instant,
    last_activity: Instant,
    published: Told,
}

impl Engine for Manager {
    type Key = GroupId;
    type Replica = EmbeddedReplica;

    async fn load(&mut self, _: &Context<Event<GroupId>>) -> TaskResult {
        let (storage, host) = (&self.storage, &self.storage.host);
        let mut records = storage.stored_records().await?;
        // After a restart of this actor, a restore may be filling such a directory.
        let is_first_start = !*storage.is_loaded.borrow();
        if is_first_start && let Err(failure) = storage.delete_leftovers().await {
            tracing::warn!(%failure, "cannot delete an incomplete replica");
        }
        records.retain(|record| !storage.has_replica(record.group));
        if !records.is_empty() {
            supervisor::await_current_state(host).await;
        }
        let now = Observed::now(host);
        for record in records {
            let mut replica = LocalReplica::unopened(record);
            if recover::is_over(&replica.record, &now.state, &now.reports) {
                let why = "another generation of the database has begun".to_owned();
                (replica.problem, replica.open_at) = (Some((CopyState::Stopped, why)), None);
            }
            storage.put(replica);
        }
        storage.is_loaded.send_replace(true);
        Ok(())
    }

    fn observe(&mut self, event: &Event<GroupId>, before: &Observed) -> Option<Pass<GroupId>> {
        let host = &self.storage.host;
        let delay = match event {
            Event::SoftStateChanged if !concerns_stores(before, &Observed::now(host)) => {
                return None;
            }
            Event::Progress => {
                let state = host.control.state();
                let is_awaited = state.operations.values().any(|it| !it.state.is_finished());
                if is_awaited { INTERVAL } else { POSITION_INTERVAL }
            }
            Event::Activity => {
                self.last_activity = Instant::now();
                INTERVAL
            }
            _ => return Some(self.pass(event, before)),
        };
        self.next_pass.set_at_most(delay.saturating_sub(self.last_pass.elapsed()));
        None
    }

    fn start_missing(
        &self,
        actors: &mut Actors<Self>,
        now: &Observed,
        cx: &Context<Event<GroupId>>,
    ) {
        for replica in self.storage.replicas() {
            self.storage.propagate_format(&replica);
        }
        for record in self.missing_actors(actors, now) {
            let (group, database) = (record.group, record.final_name().replace('/', "."));
            let mut name = match record.shard {
                0 => format!("replica:{database}"),
                shard => format!("replica:{database}.{shard}"),
            };
            // Two groups of a shard coexist during a recovery or a restore. An actor would wait for
            // another of its name to exit, which is certain only for a deleted replica of a dropped group.
            let may_stay =
                |it: &GroupId| self.storage.has_replica(*it) || !now.state.dropped.contains_key(it);
            if actors.named(&name).any(may_stay) {
                name = format!("{name}@{}", group.0);
            }
            let kind =
                now.state.databases.get(&record.database).map(|it| it.kind).unwrap_or_default();
            let storage = self.storage.clone();
            actors.start(
                (group, name, kind.role()),
                move |wake, cx| EmbeddedReplica::new(&storage, record.clone(), wake, cx),
                cx,
            );
        }
    }
}

impl Manager {
    /// Lag, the progress of a snapshot and the loss of a quorum change without an event.
    fn schedule_pass(&mut self, now: &Observed) {
        self.last_pass = Instant::now();
        let mine = self.storage.host.soft.mine();
        let is_idle = self.last_activity.elapsed() > ACTIVE_PERIOD
            && now.view.members.values().all(|member| member.state == NodeState::Alive)
            && mine
                .databases
                .iter()
                .all(|it| it.state == CopyState::Serving && it.lag_ms <= Some(0));
        if !is_idle {
            self.next_pass.set_at_most(INTERVAL);
        }
    }

    /// Updates the soft state and the directories.
    fn pass(&mut self, event: &Event<GroupId>, before: &Observed) -> Pass<GroupId> {
        let host = &self.storage.host;
        self.published.tell(&self.storage, &host.control.state(), &host.view());
        let now = Observed::now(host);
        if matches!(event, Event::ReconcileAll) || concerns_routes(before, &now) {
            self.storage.publish_directories(&now.state, &now.view);
        }
        self.schedule_pass(&now);
        let is_partial = matches!(event, Event::Reconcile | Event::SoftStateChanged);
        Pass { affected: is_partial.then(|| affected_groups(before, &now)).flatten(), now }
    }

    /// The replicas that exist or should, and have no actor.
    fn missing_actors(&self, actors: &Actors<Self>, now: &Observed) -> Vec<ReplicaRecord> {
        let lacks_actor = |group: GroupId| !actors.contains(&group);
        let existing = self.storage.replicas().into_iter().map(|replica| replica.record);
        let mut missing: Vec<_> = existing.filter(|record| lacks_actor(record.group)).collect();
        // The role `db` manages the replicas of PostgreSQL.
        for store in now.state.databases.values().filter(|it| it.kind != StoreKind::Postgres) {
            for (number, shard) in &store.shards {
                if !lacks_actor(shard.group) || self.storage.has_replica(shard.group) {
                    continue;
                }
                let record = ReplicaRecord {
                    database: store.name.clone(),
                    shard: *number,
                    group: shard.group,
                    generation: shard.generation,
                    accepted: None,
                };
                if placement(&self.storage, &record, now).is_some() {
                    missing.push(record);
                }
            }
        }
        missing
    }
}

async fn watch_free_space(storage: Storage) {
    let (mut activity, mut progress) = (storage.activity.subscribe(), storage.progress.subscribe());
    let written = || storage.host.consensus.wal().stats().written_bytes;
    loop {
        let (has_replicas, measured) = (!storage.replicas.borrow().is_empty(), written());
        if !(has_replicas && storage.keep_room().await) {
            // Replicated stores need the measurement only to trim their logs, which writes extend.
            let grown = async {
                while progress.changed().await.is_ok() && written() < measured + MEASURE_AFTER_BYTES
                {
                }
            };
            tokio::select! {
                _ = activity.changed() => {}
                () = grown => {}
                () = rung_sched::tick(RESYNC_INTERVAL) => continue,
            }
        }
        rung_sched::tick(INTERVAL).await;
    }
}
