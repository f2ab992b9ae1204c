//! The engine of the `postgres` actor: which databases have or need a replica on this node.

use std::collections::BTreeSet;
use std::time::Duration;

use rung_postgres::{citus, installed};
use rung_proto::{GroupId, Role};
use rung_runtime::{ChildSpec, Context, TaskResult};
use rung_storage::supervisor::{self, Actors, Engine, Event, Observed, Pass};
use tokio::task::spawn_blocking;

use super::handle::{DIRECTORY, Replicas, actor_name, replica_name, shards};
use super::replica::{PostgresReplica, placement};
use super::status;

/// How soon a newly installed version of PostgreSQL is noticed.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);

pub fn spec(replicas: &Replicas) -> ChildSpec {
    let (host, replicas) = (&replicas.host, replicas.clone());
    supervisor::spec("postgres", host, move |cx| {
        cx.watch(replicas.snapshots.subscribe(), || Event::Reconcile);
        cx.watch(replicas.on_disk.subscribe(), || Event::Reconcile);
        cx.watch(replicas.storage.backups.target(), || Event::Reconcile);
        Manager(replicas.clone())
    })
}

struct Manager(Replicas);

impl Engine for Manager {
    /// See [`replica_name`].
    type Key = String;
    type Replica = PostgresReplica;

    async fn load(&mut self, cx: &Context<Event<String>>) -> TaskResult {
        supervisor::await_current_state(&self.0.host).await;
        let replicas = self.0.clone();
        let scan = move || {
            let replicas = replicas.clone();
            spawn_blocking(move || scan(&replicas))
        };
        scan().await?;
        cx.spawn(async move {
            loop {
                rung_sched::tick(SCAN_INTERVAL).await;
                // The panic hook has logged any panic.
                let _ = scan().await;
            }
        });
        Ok(())
    }

    fn observe(&mut self, _: &Event<String>, _: &Observed) -> Option<Pass<String>> {
        Some(Pass { now: status::publish(&self.0), affected: None })
    }

    fn start_missing(
        &self,
        actors: &mut Actors<Self>,
        now: &Observed,
        cx: &Context<Event<String>>,
    ) {
        for name in needed_actors(&self.0, now) {
            if !actors.contains(&name) {
                let (replicas, id) =
                    (self.0.clone(), (name.clone(), format!("replica:{name}"), Role::Db));
                actors.start(id, move |_, _| PostgresReplica::new(&replicas, &name), cx);
            }
        }
    }
}

/// The databases of which this node has something, or is to open a replica.
pub fn needed_actors(replicas: &Replicas, now: &Observed) -> BTreeSet<String> {
    let (host, on_disk) = (&replicas.host, replicas.on_disk.borrow().clone());
    let exists = |group| on_disk.contains(&group) || host.consensus.has_replica(group);
    let mut needed: BTreeSet<_> = replicas.snapshots.borrow().keys().cloned().collect();
    for (database, number, shard) in shards(&now.state) {
        let retired = shard.retired.iter().map(|retired| retired.group);
        let next = shard.recovery.as_ref().map(|recovery| recovery.group);
        if retired.chain(next).chain([shard.group]).any(exists)
            || placement(host, shard, None, now).is_some()
        {
            needed.insert(replica_name(actor_name(&database.name), number));
        }
    }
    let dropped = now.state.dropped.iter().filter(|(group, _)| on_disk.contains(group));
    needed.extend(dropped.map(|(_, database)| actor_name(database).to_owned()));
    needed
}

/// Publishes what this machine has. Blocks.
fn scan(replicas: &Replicas) {
    replicas.scratch.remove_leftovers();
    let entries = std::fs::read_dir(replicas.host.data.join(DIRECTORY));
    let names = entries.into_iter().flatten().flatten().map(|entry| entry.file_name());
    let on_disk = names.filter_map(|name| name.to_str()?.parse().ok().map(GroupId)).collect();
    let majors: Vec<u32> = installed().iter().map(|version| version.major).collect();
    let citus = majors.iter().copied().filter_map(citus::installed).collect();
    replicas.host.soft.update(|mine| (mine.postgres, mine.citus) = (majors, citus));
    replicas.on_disk.send_replace(on_disk);
}
