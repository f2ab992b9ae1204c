//! Snapshots of this node's replicas. Each entry is written by the actor of its replica, and read
//! by everyone else.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use rung_api::soft::CopyPosition;
use rung_api::soft::{
    ArchiveStatus, CopyState, CopyStatus, ScrubStatus, SealedCopy, first_generation,
};
use rung_backup::Backups;
use rung_consensus::Position as LogPosition;
use rung_control_plane::State;
use rung_control_plane::state::ShardRecord;
use rung_control_plane::state::StoreKind;
use rung_control_plane::state::staging::replaced_by;
use rung_host::Host;
use rung_pages::Position;
use rung_proto::Digest;
use rung_proto::GroupId;
use rung_runtime::Inbox;
use rung_shard::{Directory, Shard};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::external::ExternalData;
use crate::local::directory::Directories;

/// Identifies a replica. It is stored beside the replica's files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaRecord {
    pub database: String,
    pub shard: u32,
    pub group: GroupId,
    #[serde(default = "first_generation")]
    pub generation: u64,
    /// Set once a later generation has begun. The replica never joins its group again.
    #[serde(default)]
    pub accepted: Option<Acceptance>,
}

impl ReplicaRecord {
    /// The name of its store, or of the database that its staged store is going to replace.
    pub(crate) fn final_name(&self) -> &str {
        replaced_by(&self.database).unwrap_or(&self.database)
    }
}

/// That a copy has accepted another generation; kept with its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Acceptance {
    pub generation: u64,
    /// The last entry that was known to be committed when the copy was stopped.
    pub committed: Option<LogPosition>,
}

/// A scrub that somebody asked for.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    pub id: u64,
    /// Bytes that each copy reads in a second.
    pub rate: u64,
}

pub enum ScrubMessage {
    Tick,
    /// Starts a scrub after the running one, replacing any earlier request.
    Start(Asked),
}

/// A replica on this node.
#[derive(Clone)]
pub struct LocalReplica {
    pub record: ReplicaRecord,
    /// `None` while it is closed.
    pub shard: Option<Shard>,
    /// Why it is closed, unless it has not been opened yet.
    pub problem: Option<(CopyState, String)>,
    /// When a closed replica is due to be opened.
    pub(crate) open_at: Option<Instant>,
    /// Its final position, once it has been sealed for a later generation.
    pub sealed: Option<SealedCopy>,
}

impl LocalReplica {
    /// A replica on disk that its actor has yet to open.
    pub(crate) fn unopened(record: ReplicaRecord) -> Self {
        Self { record, shard: None, problem: None, open_at: Some(Instant::now()), sealed: None }
    }

    pub(crate) fn is_unopened(&self) -> bool {
        self.shard.is_none() && self.problem.is_none()
    }
}

type ByGroup<T> = watch::Sender<BTreeMap<GroupId, T>>;

/// A handle to this node's replicas of embedded databases and queue stores.
#[derive(Clone)]
pub struct Storage {
    pub(crate) host: Arc<Host>,
    pub backups: Backups,
    /// Also marked as changed when a replica changes its role.
    pub(crate) replicas: ByGroup<LocalReplica>,
    /// Marked as changed when the role, members or health of any local group change.
    pub(crate) activity: watch::Sender<()>,
    /// Marked as changed while the positions of any local group change.
    pub(crate) progress: watch::Sender<()>,
    /// Whether `replicas` includes those that were on disk when the node started.
    pub(crate) is_loaded: watch::Sender<bool>,
    pub(crate) directories: Arc<Directories>,
    /// The archives that this node writes.
    pub(crate) archives: ByGroup<ArchiveStatus>,
    /// The latest scrub that this node ran of each group.
    pub(crate) scrubs: ByGroup<ScrubStatus>,
    pub(crate) scrubbers: ByGroup<Inbox<ScrubMessage>>,
    /// Replicas that another crate manages.
    pub(crate) external: watch::Sender<Vec<CopyStatus>>,
    /// Backs up the data that stores of a kind keep outside their shard.
    pub(crate) external_data: watch::Sender<BTreeMap<StoreKind, Arc<dyn ExternalData>>>,
}

impl Storage {
    pub(crate) fn new(host: &Arc<Host>, backups: &Backups) -> Self {
        Self {
            host: Arc::clone(host),
            backups: backups.clone(),
            replicas: ByGroup::default(),
            activity: watch::Sender::default(),
            progress: watch::Sender::default(),
            is_loaded: watch::Sender::new(false),
            directories: Arc::default(),
            archives: ByGroup::default(),
            scrubs: ByGroup::default(),
            scrubbers: ByGroup::default(),
            external: watch::Sender::default(),
            external_data: watch::Sender::default(),
        }
    }

    /// Adds replicas that the caller manages to this node's soft state and failure detection.
    pub fn report_external(&self, replicas: Vec<CopyStatus>) {
        rung_runtime::set_if_different(&self.external, replicas);
    }

    pub(crate) fn external(&self) -> Vec<CopyStatus> {
        self.external.borrow().clone()
    }

    /// The locations of all stores of a kind.
    pub fn directory(&self, kind: StoreKind) -> watch::Receiver<Arc<Directory>> {
        self.directories.of(kind).subscribe()
    }

    pub(crate) fn put(&self, replica: LocalReplica) {
        self.replicas.send_modify(|all| drop(all.insert(replica.record.group, replica)));
    }

    /// Waits until the replicas on disk are registered. Before that, the absence of a replica
    /// proves nothing.
    pub async fn replicas_loaded(&self) {
        // It cannot fail, because `self` holds the sender.
        let _ = self.is_loaded.subscribe().wait_for(|is_loaded| *is_loaded).await;
    }

    pub fn replicas(&self) -> Vec<LocalReplica> {
        self.replicas.borrow().values().cloned().collect()
    }

    pub fn replica(&self, group: GroupId) -> Option<LocalReplica> {
        self.replicas.borrow().get(&group).cloned()
    }

    pub(crate) fn has_replica(&self, group: GroupId) -> bool {
        self.replicas.borrow().contains_key(&group)
    }

    /// Whether this node has a replica of the same shard in another group.
    pub(crate) fn has_other_generation(&self, record: &ReplicaRecord) -> bool {
        self.replicas.borrow().values().map(|replica| &replica.record).any(|other| {
            (&other.database, other.shard) == (&record.database, record.shard)
                && other.group != record.group
        })
    }

    /// Closes the replicas whose actors were killed before they could, when the node stops.
    pub async fn close(&self) {
        let open: Vec<Shard> = self.replicas().into_iter().filter_map(|it| it.shard).collect();
        join_all(open.iter().map(Shard::close)).await;
    }
}

/// A position as the control state has it.
pub fn position(position: Position) -> CopyPosition {
    let Position { generation, epoch, sequence, hash } = position;
    CopyPosition { generation, epoch, sequence, hash: Digest(hash) }
}

pub fn shard_of<'a>(record: &ReplicaRecord, state: &'a State) -> Option<&'a ShardRecord> {
    state.databases.get(&record.database)?.shards.get(&record.shard)
}
