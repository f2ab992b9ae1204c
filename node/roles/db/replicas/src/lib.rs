//! The PostgreSQL replicas of a node.
//!
//! `rung_postgres` runs one server and knows nothing of the cluster. This crate connects it to
//! the node: it runs the replicas that the control state places here, gives each a Raft group, a
//! lease and an archiver, and publishes where every database is. `DESIGN.md` has the reasons.

mod archiver;
pub mod archives;
pub mod backup;
pub mod citus;
mod claims;
mod cuts;
mod error;
mod findings;
pub mod import;
mod lease;
mod manager;
mod member;
pub mod migrate;
mod offsite;
mod peers;
mod placement;
mod recover;
mod replica;
mod restore;
pub mod roles;
mod scratch;
pub mod settings;
mod state_machine;
pub mod statements;
mod status;
mod thread;
mod upgrade;
mod uploader;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_api::soft::CopyStatus;
use rung_control_plane::State;
use rung_control_plane::state::database_upgrades::MOVE_PREFIX;
use rung_control_plane::state::{DatabaseRecord, ShardRecord, StoreKind};
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_postgres::{Acceptance, Home};
use rung_postgres_proxy::PostgresPlaces;
use rung_proto::{Failure, GroupId};
use rung_runtime::ChildSpec;
use rung_storage::Storage;
use rung_storage::usage::Measurement;
use tokio::sync::watch;

pub use findings::findings;

use crate::member::Member;

/// The parent of all replicas' directories, under the data directory.
const DIRECTORY: &str = "pg";
/// How long the other nodes get to receive the announcement of a restart in place.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(1);

/// A handle to this node's PostgreSQL replicas.
#[derive(Clone)]
pub struct Replicas {
    claims: claims::Claims,
    host: Arc<Host>,
    imports: import::Reports,
    scratch: scratch::ScratchSpace,
    storage: Storage,
    /// By [`replica_name`]. Each entry is written by that actor. The map is also marked as
    /// changed when a replica's report, ledger or lease changes.
    snapshots: watch::Sender<BTreeMap<String, Snapshot>>,
    places: watch::Sender<Arc<PostgresPlaces>>,
}

/// What the actor of a database publishes.
#[derive(Clone, Default)]
struct Snapshot {
    /// Present while the replica is open.
    member: Option<Member>,
    /// Present while it is sealed for a recovery.
    accepted: Option<Acceptance>,
    /// Reported from the actor's crash until its successor has reopened the replica.
    restarting: Option<CopyStatus>,
}

impl Replicas {
    /// Registers the mesh service and restores. No replica runs before [`Replicas::actor`] is started.
    ///
    /// # Errors
    /// When the service is registered already.
    pub fn new(host: &Arc<Host>, storage: &Storage) -> Result<Self, Failure> {
        let replicas = Self {
            claims: claims::Claims::default(),
            host: Arc::clone(host),
            imports: import::Reports::default(),
            scratch: scratch::ScratchSpace::new(host.data.join(DIRECTORY)),
            storage: storage.clone(),
            snapshots: watch::Sender::default(),
            places: watch::Sender::default(),
        };
        let here = replicas.clone();
        let handler = rung_runtime::service(move |call| peers::serve(here.clone(), call));
        host.serve_calls(service::POSTGRES, "postgres", handler)?;
        storage
            .backups
            .register(StoreKind::Postgres, Arc::new(offsite::Restorer(replicas.clone())));
        Ok(replicas)
    }

    /// The actor `postgres`, which supervises the replicas.
    pub fn actor(&self) -> ChildSpec {
        manager::spec(self)
    }

    /// The actor `postgres-upgrades`, which runs the jobs of major version upgrades.
    pub fn upgrade_actor(&self) -> ChildSpec {
        upgrade::spec(self)
    }

    /// The locations of all PostgreSQL databases.
    pub fn places(&self) -> watch::Receiver<Arc<PostgresPlaces>> {
        self.places.subscribe()
    }

    /// Measures a local replica. `None` if its server does not respond.
    pub async fn measure(&self, replica: &CopyStatus) -> Option<Measurement> {
        let member = self.member(replica.group)?;
        let bytes = rung_postgres::data_bytes(&member.home).await.ok()?;
        let is_active = self
            .host
            .control
            .state()
            .database(&replica.database)
            .is_some_and(|it| !it.is_inactive());
        let closes_sessions = is_active
            && member.is_primary()
            && member.catalog.has_stateful_code(&member.home, &replica.database).await
                != Some(false);
        let has_unlogged_rows = is_active && member.server.measure_unlogged().await;
        Some(Measurement { bytes, is_costly_to_move: closes_sessions || has_unlogged_rows })
    }

    /// Protects the unlogged tables of this node's primaries from the failover after its shutdown.
    pub async fn retire(&self) {
        let members =
            Vec::from_iter(self.snapshots.borrow().values().filter_map(|it| it.member.clone()));
        let has_replicas = |it: &&Member| it.group.status().borrow().voters.len() > 1;
        let primaries = members.iter().filter(|it| it.is_primary()).filter(has_replicas);
        let retirements = Vec::from_iter(primaries.map(|it| it.server.retire()));
        if join_all(retirements).await.contains(&true) {
            self.mark_changed();
            tokio::time::sleep(ANNOUNCE_DELAY).await;
        }
    }

    /// The open replica of a group.
    fn member(&self, group: GroupId) -> Option<Member> {
        let snapshots = self.snapshots.borrow();
        let mut members = snapshots.values().filter_map(|snapshot| snapshot.member.as_ref());
        members.find(|member| member.group.id() == group).cloned()
    }

    fn snapshot(&self, database: &str) -> Snapshot {
        self.snapshots.borrow().get(actor_name(database)).cloned().unwrap_or_default()
    }

    /// Edits a snapshot. `edit` returns whether it changed anything.
    fn publish(&self, database: &str, edit: impl FnOnce(&mut Snapshot) -> bool) {
        self.snapshots.send_if_modified(|all| {
            let mut snapshot = all.remove(database).unwrap_or_default();
            let is_changed = edit(&mut snapshot);
            if !matches!(snapshot, Snapshot { member: None, accepted: None, restarting: None }) {
                all.insert(database.to_owned(), snapshot);
            }
            is_changed
        });
    }

    /// Has the manager publish the replicas' state again.
    fn mark_changed(&self) {
        self.snapshots.send_modify(|_| {});
    }

    fn home(&self, group: GroupId) -> Home {
        Home::new(self.host.data.join(DIRECTORY).join(group.0.to_string()))
    }
}

/// Every PostgreSQL database with its shard 0.
fn databases(state: &State) -> impl Iterator<Item = (&DatabaseRecord, &ShardRecord)> {
    let databases = state.stores(StoreKind::Postgres);
    databases.filter_map(|database| Some((database, database.shards.get(&0)?)))
}

/// Every shard of every PostgreSQL database, with its number.
fn shards(state: &State) -> impl Iterator<Item = (&DatabaseRecord, u32, &ShardRecord)> {
    state.stores(StoreKind::Postgres).flat_map(|database| {
        database.shards.iter().map(move |(number, shard)| (database, *number, shard))
    })
}

/// The name of a shard's actor, snapshot and place. No client can log in to a name with `#`.
fn replica_name(database: &str, shard: u32) -> String {
    if shard == 0 { database.to_owned() } else { format!("{database}#{shard}") }
}

/// The target of a move runs under its future name, so that the switch restarts no server.
fn actor_name(replica: &str) -> &str {
    replica.strip_prefix(MOVE_PREFIX).unwrap_or(replica)
}
