//! The handle to this node's replicas, and the names of their actors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_api::import::ImportProgress;
use rung_api::soft::CopyStatus;
use rung_control_plane::State;
use rung_control_plane::state::database_upgrades::MOVE_PREFIX;
use rung_control_plane::state::{DatabaseRecord, ShardRecord, StoreKind};
use rung_host::Host;
use rung_postgres::{Acceptance, Home};
use rung_postgres_proxy::PostgresPlaces;
use rung_proto::Code;
use rung_proto::{Failure, GroupId};
use rung_storage::Storage;
use rung_storage::usage::Measurement;
use tokio::sync::watch;

use super::Member;

/// The progress of this node's jobs, by database.
pub(crate) type ImportReports = watch::Sender<BTreeMap<String, watch::Receiver<ImportProgress>>>;

/// The parent of all replicas' directories, under the data directory.
pub const DIRECTORY: &str = "pg";
/// How long the other nodes get to receive the announcement of a restart in place.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(1);

/// A handle to this node's PostgreSQL replicas.
#[derive(Clone)]
pub struct Replicas {
    pub(crate) claims: super::claims::Claims,
    pub(crate) host: Arc<Host>,
    pub(crate) imports: ImportReports,
    /// The groups that had a directory at the last scan.
    pub(crate) on_disk: watch::Sender<BTreeSet<GroupId>>,
    pub(crate) scratch: super::scratch::ScratchSpace,
    pub(crate) storage: Storage,
    /// By [`replica_name`]. Each entry is written by that actor. The map is also marked as
    /// changed when a replica's report, ledger or lease changes.
    pub(crate) snapshots: watch::Sender<BTreeMap<String, Snapshot>>,
    pub(crate) places: watch::Sender<Arc<PostgresPlaces>>,
}

/// What the actor of a database publishes.
#[derive(Clone, Default)]
pub struct Snapshot {
    /// Present while the replica is open.
    pub(crate) member: Option<Member>,
    /// Present while it is sealed for a recovery.
    pub(crate) accepted: Option<Acceptance>,
    /// Reported from the actor's crash until its successor has reopened the replica.
    pub(crate) restarting: Option<CopyStatus>,
}

impl Replicas {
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
    pub(crate) fn member(&self, group: GroupId) -> Option<Member> {
        let snapshots = self.snapshots.borrow();
        let mut members = snapshots.values().filter_map(|snapshot| snapshot.member.as_ref());
        members.find(|member| member.group.id() == group).cloned()
    }

    pub(crate) fn snapshot(&self, database: &str) -> Snapshot {
        self.snapshots.borrow().get(actor_name(database)).cloned().unwrap_or_default()
    }

    /// Edits a snapshot. `edit` returns whether it changed anything.
    pub(crate) fn publish(&self, database: &str, edit: impl FnOnce(&mut Snapshot) -> bool) {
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
    pub(crate) fn mark_changed(&self) {
        self.snapshots.send_modify(|_| {});
    }

    pub(crate) fn home(&self, group: GroupId) -> Home {
        Home::new(self.host.data.join(DIRECTORY).join(group.0.to_string()))
    }
}

/// Every PostgreSQL database with its shard 0.
pub fn databases(state: &State) -> impl Iterator<Item = (&DatabaseRecord, &ShardRecord)> {
    let databases = state.stores(StoreKind::Postgres);
    databases.filter_map(|database| Some((database, database.shards.get(&0)?)))
}

/// Every shard of every PostgreSQL database, with its number.
pub fn shards(state: &State) -> impl Iterator<Item = (&DatabaseRecord, u32, &ShardRecord)> {
    state.stores(StoreKind::Postgres).flat_map(|database| {
        database.shards.iter().map(move |(number, shard)| (database, *number, shard))
    })
}

/// The name of a shard's actor, snapshot and place. No client can log in to a name with `#`.
pub fn replica_name(database: &str, shard: u32) -> String {
    if shard == 0 { database.to_owned() } else { format!("{database}#{shard}") }
}

/// The target of a move runs under its future name, so that the switch restarts no server.
pub fn actor_name(replica: &str) -> &str {
    replica.strip_prefix(MOVE_PREFIX).unwrap_or(replica)
}

pub(crate) fn failed(what: &str, why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Precondition, what).because(why).next("see `ctl db show`, then try again")
}

pub(crate) fn local_replica(replicas: &Replicas, database: &str) -> Result<Member, Failure> {
    let state = replicas.host.control.state();
    let shard = state.database(database).and_then(|record| record.shards.get(&0));
    let group = shard.map(|shard| shard.group).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no database {database}"))
            .next("`ctl db ls` lists them")
    })?;
    replicas.member(group).ok_or_else(|| {
        let what = format!("{} has no replica of {database}", replicas.host.name());
        Failure::new(Code::Precondition, what).next("`ctl db show` lists the nodes that have one")
    })
}
