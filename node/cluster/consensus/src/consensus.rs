//! All groups of one node.

mod open;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, ready};
use openraft::errors::{InitializeError, RaftError};
use openraft::impls::EmptyNode;
use rung_proto::encoding;
use rung_proto::{Generation, GroupId, NodeId};
use rung_wal::disk::Disk;
use rung_wal::{GroupState, Wal, WalError};
use tokio::io::AsyncWriteExt;
use tokio::sync::{Semaphore, watch};

use crate::config::GroupConfig;
use crate::error::{OpenError, Refusal};
use crate::group::Group;
use crate::lease::LeaseConfig;
use crate::log::{drop_log, is_without_replica, mark_returning};
use crate::message::{Request, SnapshotHeader, decode_request};
use crate::network::{ByteStream, Network};
use crate::peer::stream_answer;
use crate::receive;
use crate::reversion::IsVerifiedBy;
use crate::shared_heartbeat::{HeartbeatReceiver, HeartbeatSender};
use crate::snapshot_store::SnapshotStore;
use crate::state_machine::StateMachine;

/// How many snapshots a node writes, and receives, at once.
const SNAPSHOTS_AT_ONCE: usize = 2;

/// What the groups of a node share.
pub struct ConsensusConfig {
    /// This node.
    pub node: NodeId,
    /// Messages of another generation are refused, until [`Consensus::set_generation`].
    pub generation: Generation,
    /// Snapshots are kept in `<dir>/<group>/`.
    pub dir: PathBuf,
    /// The disk under `dir`.
    pub disk: Arc<dyn Disk>,
    /// The log of all groups.
    pub wal: Wal,
    /// How messages reach the other nodes.
    pub network: Arc<dyn Network>,
}

/// All groups of one node. Clones are the same node.
#[derive(Clone)]
pub struct Consensus(Arc<Inner>);

struct Inner {
    config: ConsensusConfig,
    generation: Arc<AtomicU64>,
    groups: Mutex<BTreeMap<GroupId, Slot>>,
    writers: Arc<Semaphore>,
    receivers: Semaphore,
    adaptive: OnceLock<()>,
    leases: OnceLock<LeaseConfig>,
    is_verified_by: OnceLock<IsVerifiedBy>,
    /// Counts the calls of [`Consensus::distrust_logs`].
    reversions: AtomicU64,
    /// Present once the task runs that wakes sleeping groups.
    heartbeats: OnceLock<HeartbeatReceiver>,
}

enum Slot {
    /// Being opened or removed.
    Busy,
    Open(Group),
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Consensus({})", self.0.config.node)
    }
}

/// Frees a group's place unless the group took it.
struct Claim<'a> {
    inner: &'a Inner,
    group: GroupId,
    taken: bool,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if !self.taken {
            self.inner.groups().remove(&self.group);
        }
    }
}

impl Inner {
    fn groups(&self) -> MutexGuard<'_, BTreeMap<GroupId, Slot>> {
        self.groups.lock().expect("the lock is held for look-ups only")
    }

    fn claim(&self, group: GroupId) -> Option<Claim<'_>> {
        let mut groups = self.groups();
        if groups.contains_key(&group) {
            return None;
        }
        groups.insert(group, Slot::Busy);
        Some(Claim { inner: self, group, taken: false })
    }
}

impl Consensus {
    /// A node without open groups.
    pub fn start(config: ConsensusConfig) -> Self {
        Self(Arc::new(Inner {
            generation: Arc::new(AtomicU64::new(config.generation.0)),
            config,
            groups: Mutex::default(),
            writers: Arc::new(Semaphore::new(SNAPSHOTS_AT_ONCE)),
            receivers: Semaphore::new(SNAPSHOTS_AT_ONCE),
            adaptive: OnceLock::new(),
            leases: OnceLock::new(),
            is_verified_by: OnceLock::new(),
            reversions: AtomicU64::new(0),
            heartbeats: OnceLock::new(),
        }))
    }

    /// Makes the groups that are opened from now on extend their election timeouts under
    /// overload and after repeated elections. Report exited leaders with
    /// [`Group::suspect_leader`], which is never delayed.
    pub fn adapt_elections(&self) {
        self.0.adaptive.get_or_init(|| ());
    }

    /// Lets the groups that are opened from now on use read leases; see [`Group::leased_barrier`].
    pub fn allow_leases(&self, config: LeaseConfig) {
        self.0.leases.get_or_init(|| config);
    }

    /// Lets groups with adaptive elections sleep. They share one heartbeat to each peer every
    /// `period`, which must be less than half of their election timeout.
    pub fn allow_sleep(&self, period: Duration) {
        if self.0.heartbeats.set(HeartbeatReceiver::default()).is_ok() {
            let inner = Arc::downgrade(&self.0);
            let node = move || inner.upgrade().map(Self);
            tokio::spawn(HeartbeatSender::default().run(node, period));
        }
    }

    /// Changes with each shared heartbeat from a peer. `None` before [`Self::allow_sleep`].
    pub fn watch_heartbeats(&self) -> Option<watch::Receiver<()>> {
        self.0.heartbeats.get().map(|it| it.received.subscribe())
    }

    /// Guards elections against a disk that has lost writes. Votes are exchanged only with peers
    /// for which `is_verified_by` holds, and a replica that is opened without a log does not vote
    /// until it has caught up, because it may have had one.
    pub fn guard_elections(&self, is_verified_by: impl Fn(NodeId) -> bool + Send + Sync + 'static) {
        self.0.is_verified_by.get_or_init(|| Arc::new(is_verified_by));
    }

    /// Keeps each replica on this node out of elections until a leader has brought it up to date.
    ///
    /// # Errors
    /// When the log fails.
    pub fn distrust_logs(&self) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(async move {
            let wal = self.wal();
            let groups = wal.groups().into_iter().filter(|id| !wal.state(*id).corrupt);
            futures_util::future::try_join_all(groups.map(|id| mark_returning(wal, id))).await?;
            self.0.reversions.fetch_add(1, Ordering::SeqCst);
            self.groups().iter().for_each(Group::abstain_until_current);
            Ok(())
        })
    }

    /// Opens a group and, if it has no log yet, makes `voters` its first voters.
    /// This node must be one of them.
    ///
    /// To be called on each of them, with the same voters, when a group is made:
    /// the group exists once a majority of these calls has returned, and works
    /// whichever of its voters are lost then, if a majority is left. Called on one
    /// of them alone, while the others only open the group, it exists once this one
    /// has told them. Calling it again does no harm, nor does it on a node that has
    /// dropped the group, which receives it as a learner. The id of a group that
    /// was deleted everywhere must not be used for another one.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn create<S: StateMachine>(
        &self,
        config: GroupConfig,
        state_machine: S,
        voters: &BTreeSet<NodeId>,
    ) -> Result<Group, OpenError> {
        let group = self.open_group(config, Box::new(state_machine)).await?;
        match self.initialize(&group, voters).await {
            Ok(()) => Ok(group),
            Err(what) => {
                self.close(group.id()).await;
                Err(OpenError::Failed { group: group.id(), what })
            }
        }
    }

    pub(crate) fn initialize<'a>(
        &'a self,
        group: &'a Group,
        voters: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            if group.0.returning.is_true() {
                return Ok(());
            }
            let members: BTreeMap<u64, EmptyNode> =
                voters.iter().map(|id| (id.0, EmptyNode {})).collect();
            match group.0.raft.initialize(members).await {
                // It has a log, so it was made before.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(error) => Err(error.to_string()),
            }
        })
    }

    /// Opens a group that has a log here, or that this node shall receive as a
    /// learner.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn open<S: StateMachine>(
        &self,
        config: GroupConfig,
        state_machine: S,
    ) -> Result<Group, OpenError> {
        let (group, log) = (config.group, self.wal().state(config.group));
        let durable = state_machine.own_copy().map(|own| own.durable.map(|at| at.index));
        if self.0.is_verified_by.get().is_some() && log == GroupState::default() {
            if durable.flatten().is_some() {
                return Err(OpenError::Damaged { group, what: "its log is missing".to_owned() });
            }
            let marked = mark_returning(self.wal(), group).await;
            marked.map_err(|error| OpenError::Failed { group, what: error.to_string() })?;
        }
        let snapshots = || self.0.config.disk.list(&self.dir(group));
        match self.open_group(config, Box::new(state_machine)).await {
            Err(OpenError::Failed { .. })
                if durable.flatten() < log.purged_index
                    && snapshots().is_ok_and(|it| it.is_empty()) =>
            {
                Err(OpenError::Damaged { group, what: "its data is older than its log".to_owned() })
            }
            opened => opened,
        }
    }

    /// The node's write-ahead log.
    pub fn wal(&self) -> &Wal {
        &self.0.config.wal
    }

    pub(crate) fn node(&self) -> NodeId {
        self.0.config.node
    }

    fn dir(&self, group: GroupId) -> PathBuf {
        self.0.config.dir.join(group.to_string())
    }

    /// The group, if it is open here.
    pub fn group(&self, id: GroupId) -> Option<Group> {
        match self.0.groups().get(&id) {
            Some(Slot::Open(group)) => Some(group.clone()),
            _ => None,
        }
    }

    /// All groups that are open here.
    pub fn groups(&self) -> Vec<Group> {
        let groups = self.0.groups();
        groups
            .values()
            .filter_map(|slot| match slot {
                Slot::Open(group) => Some(group.clone()),
                Slot::Busy => None,
            })
            .collect()
    }

    /// Stops a group on this node; its log stays. Its state machine is not used any
    /// more when this returns whether the group was open.
    pub async fn close(&self, id: GroupId) -> bool {
        let Some(group) = self.group(id) else { return false };
        self.close_group(&group).await;
        true
    }

    fn close_group<'a>(&'a self, group: &'a Group) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Err(error) = group.0.raft.shutdown().await {
                tracing::warn!(group = %group.id(), %error, "a consensus group panicked");
            }
            group.0.machine_unused.clone().wait().await;
            self.0.groups().remove(&group.id());
        })
    }

    /// Stops a group on this node and deletes its log and its snapshots, also
    /// when it is damaged. The node must no longer be one of the group's voters,
    /// and that must be committed. What stays is a mark of some 50 bytes, by which
    /// a replica that is opened here again knows that it has forgotten something:
    /// it takes no part in elections before a leader has brought it up to date.
    ///
    /// # Errors
    /// When the disk or the log fails.
    pub fn remove(&self, id: GroupId) -> BoxFuture<'_, Result<(), OpenError>> {
        Box::pin(async move {
            if let Some(group) = self.group(id) {
                self.close_group(&group).await;
                // A snapshot that is being written would appear after the others are gone.
                group.0.files_unused.clone().wait().await;
            }
            let _claim = self.0.claim(id).ok_or(OpenError::AlreadyOpen(id))?;
            let failed = |what: String| OpenError::Failed { group: id, what };
            let dropped = drop_log(&self.0.config.wal, id).await;
            dropped.map_err(|error| failed(error.to_string()))?;
            let store = SnapshotStore::open(Arc::clone(&self.0.config.disk), self.dir(id), id);
            store.and_then(|store| store.remove_all()).map_err(|error| failed(error.to_string()))
        })
    }

    /// Whether there is something of the group on this node's disk that is worth
    /// opening, other than the mark that [`Consensus::remove`] leaves.
    pub fn has_replica(&self, id: GroupId) -> bool {
        !is_without_replica(&self.0.config.wal.state(id))
    }

    /// Stops all groups.
    pub async fn shutdown(&self) {
        let ids: Vec<GroupId> = self.groups().iter().map(Group::id).collect();
        for id in ids {
            self.close(id).await;
        }
    }

    /// Works on a message that [`Network::call`] of `from` sent; the answer goes
    /// back. To keep the order of messages, call this in the order of their
    /// arrival and await the results elsewhere: what needs the order happens
    /// before this returns.
    pub fn handle(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let mut work = match self.route(from, body) {
            Ok(work) => work,
            Err(refusal) => return ready(Err(refusal)).boxed(),
        };
        match (&mut work).now_or_never() {
            Some(answer) => ready(answer).boxed(),
            None => work,
        }
    }

    fn route(
        &self,
        from: NodeId,
        body: Bytes,
    ) -> Result<BoxFuture<'static, Result<Bytes, Refusal>>, Refusal> {
        let (header, entries) =
            decode_request(body).map_err(|error| Refusal::Malformed(error.to_string()))?;
        self.check_generation(header.generation)?;
        if let Some(heartbeats) = self.0.heartbeats.get()
            && let Request::SharedHeartbeat { list, groups } = header.request
        {
            let answer = heartbeats.receive(self, from, list, groups, header.lease_ms);
            return Ok(ready(Ok(Bytes::from(encoding::encode(&answer)))).boxed());
        }
        let group = self.group(header.group).ok_or(Refusal::UnknownGroup(header.group))?;
        Ok(async move {
            let answer = group.answer(from, header.request, entries, header.lease_ms).await?;
            Ok(Bytes::from(encoding::encode(&answer)))
        }
        .boxed())
    }

    /// From now on this node is in another generation of the cluster: messages of any
    /// other one are refused, and by those who are in another one.
    pub fn set_generation(&self, generation: Generation) {
        self.0.generation.store(generation.0, Ordering::Release);
    }

    fn check_generation(&self, generation: Generation) -> Result<(), Refusal> {
        let current = Generation(self.0.generation.load(Ordering::Acquire));
        if generation == current { Ok(()) } else { Err(Refusal::Generation) }
    }

    /// Receives a snapshot on a stream that [`Network::open_stream`] of `from`
    /// opened, and answers on it.
    ///
    /// # Errors
    /// Why the snapshot was not taken; the stream is then dropped.
    pub fn serve_stream(
        &self,
        from: NodeId,
        header: Bytes,
        mut stream: ByteStream,
    ) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            let header: SnapshotHeader =
                encoding::decode(&header).map_err(|error| Refusal::Malformed(error.to_string()))?;
            self.check_generation(header.generation)?;
            if header.ballot.node != from {
                return Err(Refusal::Impersonation);
            }
            let group = self.group(header.group).ok_or(Refusal::UnknownGroup(header.group))?;
            if group.divergence().is_some() {
                return Err(group.stop_as_diverged().await);
            }
            let _permit = self.0.receivers.try_acquire().map_err(|_| {
                Refusal::Snapshot(format!(
                    "the node is already receiving {SNAPSHOTS_AT_ONCE} snapshots"
                ))
            })?;
            let answer = receive::snapshot(&group, &header, &mut stream).await;
            let answer = stream_answer(&answer?);
            let answered = async {
                stream.send.write_all(&answer).await?;
                stream.send.shutdown().await
            };
            answered.await.map_err(|error| Refusal::Snapshot(error.to_string()))
        })
    }
}

pub(crate) fn open_error(group: GroupId, error: &io::Error) -> OpenError {
    let what = error.to_string();
    match error.kind() {
        io::ErrorKind::InvalidData => OpenError::Damaged { group, what },
        _ => OpenError::Failed { group, what },
    }
}

#[cfg(test)]
mod tests;
