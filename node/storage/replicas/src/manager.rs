//! The `storage` actor: it starts an actor for each replica, and publishes their state.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_control_plane::State;
use rung_control_plane::state::StoreKind;
use rung_proto::GroupId;
use rung_proto::soft::CopyState;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::reconcile::{Observed, placement};
use crate::replicas::{LocalReplica, ReplicaRecord, Storage};
use crate::tell::Told;
use crate::{recover, replica};

/// Positions change all the time without an event.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long a starting node waits for a current control state.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);

pub fn spec(storage: &Storage) -> ChildSpec {
    let storage = storage.clone();
    let create = move |cx: &Context<ManagerMessage>| {
        let host = &storage.host;
        cx.watch(host.control.watch_state(), || ManagerMessage::Reconcile);
        cx.watch(host.membership.watch(), || ManagerMessage::Reconcile);
        cx.watch(host.soft.watch_others(), || ManagerMessage::Reconcile);
        cx.watch(storage.replicas.subscribe(), || ManagerMessage::Reconcile);
        cx.watch(storage.external.subscribe(), || ManagerMessage::Reconcile);
        cx.every(INTERVAL, || ManagerMessage::Reconcile);
        cx.spawn(watch_free_space(storage.clone()));
        Manager {
            storage: storage.clone(),
            observed: watch::Sender::new(Arc::new(Observed::now(host))),
            children: BTreeMap::new(),
            published: Told::default(),
        }
    };
    ChildSpec::actor("storage", create)
}

enum ManagerMessage {
    Reconcile,
    /// The actor has finished, because its replica was deleted or is no longer wanted.
    ReplicaExited(GroupId),
}

struct Manager {
    storage: Storage,
    observed: watch::Sender<Arc<Observed>>,
    /// The name and handle of each replica's actor.
    children: BTreeMap<GroupId, (String, Child)>,
    published: Told,
}

impl Actor for Manager {
    type Message = ManagerMessage;

    const CLEANUP_TIMEOUT: Duration = replica::STOP_TIMEOUT;

    /// Finds the replicas on disk. A replica of an earlier generation must not be elected by
    /// others that return with it, so this waits briefly for a current control state.
    async fn started(&mut self, _: &Context<ManagerMessage>) -> TaskResult {
        let (storage, host) = (&self.storage, &self.storage.host);
        let mut records = storage.stored_records().await?;
        records.retain(|record| !storage.has_replica(record.group));
        if !records.is_empty() {
            let is_current = |state: &Arc<State>| {
                state.nodes.get(&host.id).is_some_and(|me| me.incarnation >= host.incarnation)
            };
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
        if let ManagerMessage::ReplicaExited(group) = message {
            self.children.remove(&group);
        }
        let now = self.publish();
        self.observed.send_replace(Arc::clone(&now));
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
        let stops = children.map(|(_, child)| child.stop(replica::STOP_TIMEOUT));
        let mut stopped = pin!(join_all(stops));
        // One slow replica must not freeze the routes of the others.
        while timeout(INTERVAL, &mut stopped).await.is_err() {
            self.publish();
        }
        self.publish();
    }
}

impl Manager {
    /// Updates the soft state and the directories. Returns a view that includes the update.
    fn publish(&mut self) -> Arc<Observed> {
        let host = &self.storage.host;
        self.published.tell(&self.storage, &host.control.state(), &host.view());
        let now = Observed::now(host);
        self.storage.publish_directories(&now.state, &now.view);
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
        // Two generations of a shard coexist during a recovery.
        if self
            .children
            .iter()
            .any(|(it, (taken, _))| *taken == name && self.storage.has_replica(*it))
        {
            name = format!("{name}@{}", group.0);
        }
        let kind = state.databases.get(&record.database).map(|it| it.kind).unwrap_or_default();
        let spec = replica::spec(&name, &self.storage, record, self.observed.subscribe());
        let exited = move |_| ManagerMessage::ReplicaExited(group);
        self.children.insert(group, (name, cx.monitored_child(spec.role(kind.role()), exited)));
    }
}

async fn watch_free_space(storage: Storage) {
    loop {
        if !storage.replicas.borrow().is_empty() {
            let storage = storage.clone();
            // The panic hook has logged any panic.
            let _ = tokio::task::spawn_blocking(move || storage.keep_room()).await;
        }
        sleep(INTERVAL).await;
    }
}
