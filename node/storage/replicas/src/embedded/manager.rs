//! The `storage` actor: it starts an actor for each replica, and publishes their state.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_api::NodeState;
use rung_api::soft::CopyState;
use rung_control_plane::State;
use rung_control_plane::state::StoreKind;
use rung_proto::GroupId;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::embedded::changes::{affected_groups, concerns_routes, concerns_stores};
use crate::embedded::reconcile::placement;
use crate::embedded::{recover, replica};
use crate::local::replicas::{LocalReplica, ReplicaRecord, Storage};
use crate::local::tell::Told;
use crate::supervisor::INTERVAL;
use crate::supervisor::Observed;

/// How long passes continue after the last activity. A primary reports a lost quorum within it.
pub const ACTIVE_PERIOD: Duration = Duration::from_secs(3);
/// How often the positions of healthy replicas are published, unless an operation is running.
pub const POSITION_INTERVAL: Duration = Duration::from_secs(2);
/// Free disk space is measured early only after the log has grown by this much.
const MEASURE_AFTER_BYTES: u64 = 1 << 20;
/// How often every replica is reconciled, for inputs that are not urgent, such as backup progress.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// How long a starting node waits for a current control state.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);

pub fn spec(storage: &Storage) -> ChildSpec {
    let storage = storage.clone();
    let create = move |cx: &Context<ManagerMessage>| {
        let host = &storage.host;
        cx.watch(host.control.watch_state(), || ManagerMessage::Reconcile);
        cx.watch(host.membership.watch(), || ManagerMessage::Reconcile);
        cx.watch(host.soft.watch_others(), || ManagerMessage::SoftStateChanged);
        cx.watch(host.soft.watch_mine(), || ManagerMessage::SoftStateChanged);
        cx.watch(storage.replicas.subscribe(), || ManagerMessage::ReconcileAll);
        cx.watch(storage.external.subscribe(), || ManagerMessage::Reconcile);
        cx.watch(storage.external.subscribe(), || ManagerMessage::Activity);
        cx.watch(storage.backups.target(), || ManagerMessage::ReconcileAll);
        cx.watch(storage.activity.subscribe(), || ManagerMessage::Activity);
        cx.watch(storage.progress.subscribe(), || ManagerMessage::Progress);
        cx.watch(storage.archives.subscribe(), || ManagerMessage::Activity);
        cx.watch(storage.scrubs.subscribe(), || ManagerMessage::Activity);
        cx.every(RESYNC_INTERVAL, || ManagerMessage::ReconcileAll);
        cx.spawn(watch_free_space(storage.clone()));
        Manager {
            storage: storage.clone(),
            observed: watch::Sender::new(Arc::new(Observed::now(host))),
            children: BTreeMap::new(),
            published: Told::default(),
            next_pass: cx.timer(|| ManagerMessage::Reconcile),
            last_pass: Instant::now(),
            last_activity: Instant::now(),
        }
    };
    ChildSpec::actor("storage", create)
}

enum ManagerMessage {
    Reconcile,
    /// Also wakes the replicas whose observed inputs have not changed.
    ReconcileAll,
    Activity,
    Progress,
    SoftStateChanged,
    /// The actor has finished, because its replica was deleted or is no longer wanted.
    ReplicaExited(GroupId),
}

struct Manager {
    storage: Storage,
    observed: watch::Sender<Arc<Observed>>,
    children: BTreeMap<GroupId, ReplicaChild>,
    next_pass: Timer,
    last_pass: Instant,
    last_activity: Instant,
    published: Told,
}

struct ReplicaChild {
    name: String,
    actor: Child,
    wake: watch::Sender<()>,
}

impl Actor for Manager {
    type Message = ManagerMessage;

    const CLEANUP_TIMEOUT: Duration = crate::local::lifecycle::STOP_TIMEOUT;

    /// Finds the replicas on disk. A replica of an earlier generation must not be elected by
    /// others that return with it, so this waits briefly for a current control state.
    async fn started(&mut self, _: &Context<ManagerMessage>) -> TaskResult {
        let (storage, host) = (&self.storage, &self.storage.host);
        let mut records = storage.stored_records().await?;
        // After a restart of this actor, a restore may be filling such a directory.
        let is_first_start = !*storage.is_loaded.borrow();
        if is_first_start && let Err(failure) = storage.delete_leftovers().await {
            tracing::warn!(%failure, "cannot delete an incomplete replica");
        }
        records.retain(|record| !storage.has_replica(record.group));
        if !records.is_empty() {
            let is_current = |state: &Arc<State>| host.is_current(state);
            let _ = timeout(STATE_TIMEOUT, host.control.watch_state().wait_for(is_current)).await;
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

    async fn handle(
        &mut self,
        message: ManagerMessage,
        cx: &Context<ManagerMessage>,
    ) -> TaskResult {
        match message {
            ManagerMessage::Reconcile | ManagerMessage::ReconcileAll => {}
            ManagerMessage::ReplicaExited(group) => drop(self.children.remove(&group)),
            ManagerMessage::SoftStateChanged => {
                let before = Arc::clone(&self.observed.borrow());
                if !concerns_stores(&before, &Observed::now(&self.storage.host)) {
                    return Ok(());
                }
            }
            ManagerMessage::Progress => {
                let state = self.storage.host.control.state();
                let is_awaited = state.operations.values().any(|it| !it.state.is_finished());
                let period = if is_awaited { INTERVAL } else { POSITION_INTERVAL };
                self.next_pass.set_at_most(period.saturating_sub(self.last_pass.elapsed()));
                return Ok(());
            }
            ManagerMessage::Activity => {
                self.last_activity = Instant::now();
                self.next_pass.set_at_most(INTERVAL.saturating_sub(self.last_pass.elapsed()));
                return Ok(());
            }
        }
        let now = self.publish(matches!(message, ManagerMessage::ReconcileAll));
        self.schedule_pass(&now);
        let before = self.observed.send_replace(Arc::clone(&now));
        if let (ManagerMessage::Reconcile | ManagerMessage::SoftStateChanged, Some(groups)) =
            (message, affected_groups(&before, &now))
        {
            let children = groups.iter().filter_map(|group| self.children.get(group));
            children.for_each(|child| child.wake.send_replace(()));
            return Ok(());
        }
        self.children.values().for_each(|child| child.wake.send_replace(()));
        for replica in self.storage.replicas() {
            self.storage.propagate_format(&replica);
        }
        for record in self.missing_actors(&now) {
            self.start_replica(record, &now.state, cx);
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<ManagerMessage>) {
        let children = std::mem::take(&mut self.children).into_values();
        let stops = children.map(|child| child.actor.stop(crate::local::lifecycle::STOP_TIMEOUT));
        let mut stopped = pin!(join_all(stops));
        // One slow replica must not freeze the routes of the others.
        while timeout(INTERVAL, &mut stopped).await.is_err() {
            self.publish(true);
        }
        self.publish(true);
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

    /// Updates the soft state and the directories. Returns a view that includes the update.
    fn publish(&mut self, force: bool) -> Arc<Observed> {
        let host = &self.storage.host;
        self.published.tell(&self.storage, &host.control.state(), &host.view());
        let now = Observed::now(host);
        if force || concerns_routes(&self.observed.borrow(), &now) {
            self.storage.publish_directories(&now.state, &now.view);
        }
        Arc::new(now)
    }

    /// The replicas that exist or should, and have no actor.
    fn missing_actors(&self, now: &Observed) -> Vec<ReplicaRecord> {
        let lacks_actor = |group: GroupId| !self.children.contains_key(&group);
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

    fn start_replica(
        &mut self,
        record: ReplicaRecord,
        state: &State,
        cx: &Context<ManagerMessage>,
    ) {
        let (group, database) = (record.group, record.final_name().replace('/', "."));
        let mut name = match record.shard {
            0 => format!("replica:{database}"),
            shard => format!("replica:{database}.{shard}"),
        };
        // Two groups of a shard coexist during a recovery or a restore. An actor would wait for
        // another of its name to exit, which is certain only for a deleted replica of a dropped group.
        let may_stay =
            |it: &GroupId| self.storage.has_replica(*it) || !state.dropped.contains_key(it);
        if self.children.iter().any(|(it, child)| child.name == name && may_stay(it)) {
            name = format!("{name}@{}", group.0);
        }
        let kind = state.databases.get(&record.database).map(|it| it.kind).unwrap_or_default();
        let wake = watch::Sender::default();
        let spec =
            replica::spec(&name, &self.storage, record, self.observed.subscribe(), wake.clone());
        let exited = move |_| ManagerMessage::ReplicaExited(group);
        let actor = cx.monitored_child(spec.role(kind.role()), exited);
        self.children.insert(group, ReplicaChild { name, actor, wake });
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
