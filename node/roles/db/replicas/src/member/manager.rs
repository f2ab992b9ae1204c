//! The `postgres` actor: it starts an actor for each database that has or needs a replica on this
//! node, and publishes their state.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_api::soft::CitusVersion;
use rung_control_plane::{State, View};
use rung_postgres::{citus, installed};
use rung_proto::GroupId;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult};
use tokio::sync::watch;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout;

use crate::member::handle::{DIRECTORY, Replicas, actor_name, replica_name, shards};
use crate::member::placement::{self, Action};
use crate::member::{replica, status};

/// How soon a newly installed version of PostgreSQL is noticed.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
const PUBLISH_WHILE_STOPPING: Duration = Duration::from_millis(100);
/// How long a starting node waits for a current control state.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);

/// The inputs of one reconcile pass. They are computed once and shared by all replicas.
pub struct Observed {
    pub state: Arc<State>,
    pub view: View,
    /// The groups that had a directory at the last scan.
    pub on_disk: BTreeSet<GroupId>,
}

pub fn spec(replicas: &Replicas) -> ChildSpec {
    let replicas = replicas.clone();
    ChildSpec::actor("postgres", move |cx| {
        let host = &replicas.host;
        cx.watch(host.control.watch_state(), || ManagerMessage::Reconcile);
        cx.watch(host.membership.watch(), || ManagerMessage::Reconcile);
        cx.watch(host.soft.watch_others(), || ManagerMessage::Reconcile);
        cx.watch(replicas.snapshots.subscribe(), || ManagerMessage::Reconcile);
        let (state, view, on_disk) = (host.control.state(), host.view(), BTreeSet::new());
        Manager {
            replicas: replicas.clone(),
            observed: watch::Sender::new(Arc::new(Observed { state, view, on_disk })),
            on_disk: BTreeSet::new(),
            children: BTreeMap::new(),
        }
    })
}

enum ManagerMessage {
    Reconcile,
    Scanned(Result<Scan, JoinError>),
}

/// What this machine has.
struct Scan {
    majors: Vec<u32>,
    citus: Vec<CitusVersion>,
    on_disk: BTreeSet<GroupId>,
}

struct Manager {
    replicas: Replicas,
    observed: watch::Sender<Arc<Observed>>,
    on_disk: BTreeSet<GroupId>,
    /// By [`replica_name`].
    children: BTreeMap<String, Child>,
}

impl Actor for Manager {
    type Message = ManagerMessage;

    const CLEANUP_TIMEOUT: Duration = replica::STOP_TIMEOUT;

    /// A replica of an earlier generation must not be elected by others that return with it, so
    /// this waits briefly for a current control state.
    async fn started(&mut self, cx: &Context<ManagerMessage>) -> TaskResult {
        let host = &self.replicas.host;
        let mut state = host.control.watch_state();
        let _ = timeout(STATE_TIMEOUT, state.wait_for(|state| host.is_current(state))).await;
        let scan = scan(self.replicas.clone()).await;
        self.handle(ManagerMessage::Scanned(scan), cx).await
    }

    async fn handle(
        &mut self,
        message: ManagerMessage,
        cx: &Context<ManagerMessage>,
    ) -> TaskResult {
        let host = &self.replicas.host;
        if let ManagerMessage::Scanned(scanned) = message {
            let Scan { majors, citus, on_disk } = scanned?;
            host.soft.update(|mine| (mine.postgres, mine.citus) = (majors, citus));
            self.on_disk = on_disk;
            let replicas = self.replicas.clone();
            cx.pipe(async move {
                rung_sched::tick(SCAN_INTERVAL).await;
                ManagerMessage::Scanned(scan(replicas).await)
            });
        }
        let state = host.control.state();
        let view = status::publish(&self.replicas, &state);
        let now = Arc::new(Observed { state, view, on_disk: self.on_disk.clone() });
        self.observed.send_replace(Arc::clone(&now));
        let needed = self.needed_actors(&now);
        self.children.retain(|database, _| needed.contains(database));
        for database in needed {
            self.children.entry(database).or_insert_with_key(|database| {
                cx.child(replica::spec(&self.replicas, database, self.observed.subscribe()))
            });
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<ManagerMessage>) {
        let children = std::mem::take(&mut self.children).into_values();
        let mut stopped = pin!(join_all(children.map(|child| child.stop(replica::STOP_TIMEOUT))));
        let mut is_done = false;
        // One slow replica must not freeze the routes of the others.
        while !is_done {
            is_done = timeout(PUBLISH_WHILE_STOPPING, &mut stopped).await.is_ok();
            status::publish(&self.replicas, &self.replicas.host.control.state());
        }
    }
}

impl Manager {
    /// The databases of which this node has something, or is to open a replica.
    fn needed_actors(&self, now: &Observed) -> BTreeSet<String> {
        let host = &self.replicas.host;
        let exists = |group| now.on_disk.contains(&group) || host.consensus.has_replica(group);
        let mut needed: BTreeSet<_> = self.replicas.snapshots.borrow().keys().cloned().collect();
        for (database, number, shard) in shards(&now.state) {
            let retired = shard.retired.iter().map(|retired| retired.group);
            let next = shard.recovery.as_ref().map(|recovery| recovery.group);
            if retired.chain(next).chain([shard.group]).any(exists)
                || placement::action(host, shard, None, now) != Action::Nothing
            {
                needed.insert(replica_name(actor_name(&database.name), number));
            }
        }
        let dropped = now.state.dropped.iter().filter(|(group, _)| now.on_disk.contains(group));
        needed.extend(dropped.map(|(_, database)| actor_name(database).to_owned()));
        needed
    }
}

async fn scan(replicas: Replicas) -> Result<Scan, JoinError> {
    spawn_blocking(move || {
        replicas.scratch.remove_leftovers();
        let entries = std::fs::read_dir(replicas.host.data.join(DIRECTORY));
        let names = entries.into_iter().flatten().flatten().map(|entry| entry.file_name());
        let majors: Vec<u32> = installed().iter().map(|version| version.major).collect();
        Scan {
            citus: majors.iter().copied().filter_map(citus::installed).collect(),
            majors,
            on_disk: names.filter_map(|name| name.to_str()?.parse().ok().map(GroupId)).collect(),
        }
    })
    .await
}
