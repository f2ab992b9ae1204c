//! The states of replicas and stores, for every engine. They follow from the control state and the
//! nodes' reports, and are never stored; see `docs/design/stores.md`.

use std::collections::BTreeSet;

use rung_api::soft::{CopyState, CopyStatus};
use rung_api::{StoreInfo, StoreState};
use rung_proto::{GroupId, NodeId};

use crate::queries::databases::{SETTLED_MS, copies};
use crate::queries::view::View;
use crate::queries::{roles, volumes};
use crate::state::rules::{FULL, ROOMY};
use crate::state::{DatabaseRecord, ShardRecord, State, StoreKind, VolumeRecord};

const MAX_WAIT_MS: u64 = 600_000;
const OPTIONAL_BYTES_PER_SECOND: u64 = 64 << 20;
/// The sender retains all log entries that follow a snapshot until it has arrived.
const MAX_SNAPSHOT_SECONDS: u64 = 120;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaState {
    /// Its node is down, or does not report it.
    Absent,
    Copying,
    /// The only state in which a replica counts toward redundancy, or may become the primary.
    Current,
    /// It has stopped, or is damaged.
    Suspect,
    /// Its group has removed it, so it receives no more writes.
    Leaving,
}

impl ReplicaState {
    pub fn of(node: NodeId, group: GroupId, view: &View) -> Self {
        let report = view.copy(node, group).filter(|_| view.is_up(node));
        Self::from_reports(node, report, view.primary(group).map(|(_, primary)| primary))
    }

    pub(crate) fn from_reports(
        node: NodeId,
        own: Option<&CopyStatus>,
        primary: Option<&CopyStatus>,
    ) -> Self {
        let is_member = |it: &CopyStatus| it.voters.contains(&node) || it.learners.contains(&node);
        match own.map(|it| it.state) {
            None => Self::Absent,
            _ if own.is_some_and(|it| it.is_unfit) => Self::Suspect,
            Some(CopyState::Stopped | CopyState::Broken) => Self::Suspect,
            Some(CopyState::CatchingUp) => Self::Copying,
            Some(CopyState::Serving) if primary.is_none_or(is_member) => Self::Current,
            Some(CopyState::Serving) => Self::Leaving,
        }
    }
}

impl View {
    pub fn is_current(&self, node: NodeId, group: GroupId) -> bool {
        ReplicaState::of(node, group, self) == ReplicaState::Current
    }

    /// The primary of a shard, if it accepts writes.
    pub fn serving_primary(&self, group: GroupId) -> Option<NodeId> {
        self.primary(group).filter(|(_, it)| it.state == CopyState::Serving).map(|(node, _)| node)
    }

    fn shard_bytes(&self, group: GroupId) -> Option<u64> {
        let uses = self.replicas(group).flat_map(|(node, _)| &self.soft[&node].replica_use);
        uses.filter(|it| it.group == group).map(|it| it.bytes).max()
    }
}

/// The unavailable members of a shard that has no majority left.
pub fn lost_members(shard: &ShardRecord, state: &State, view: &View) -> Option<Vec<NodeId>> {
    if !shard.founded || view.serving_primary(shard.group).is_some() {
        return None;
    }
    let members = members(shard, state, view);
    let is_lost = |node: &NodeId| match view.copy(*node, shard.group) {
        _ if !state.nodes.contains_key(node) || !view.is_up(*node) => true,
        Some(replica) => replica.state == CopyState::Broken,
        None => view.is_since(*node, SETTLED_MS),
    };
    let lost: Vec<NodeId> = members.iter().copied().filter(is_lost).collect();
    (lost.len() * 2 >= members.len() || shard.recovery.is_some()).then_some(lost)
}

/// A member that has just started, and has not reported its replica's position yet.
pub(crate) fn starting_member(shard: &ShardRecord, state: &State, view: &View) -> Option<NodeId> {
    members(shard, state, view).into_iter().find(|node| {
        let has_reported = view.copy(*node, shard.group).is_some_and(|it| {
            it.last.is_some() || it.sealed.is_some() || it.state == CopyState::Broken
        });
        view.is_up(*node) && !has_reported && !view.is_since(*node, SETTLED_MS)
    })
}

fn members(shard: &ShardRecord, state: &State, view: &View) -> Vec<NodeId> {
    let assigned = || copies(shard, state).into_iter().chain(shard.witness).collect();
    last_voters(shard, view).map_or_else(assigned, <[_]>::to_vec)
}

/// The voters in the most recent report of any replica, including those that are down.
pub(crate) fn last_voters<'a>(shard: &ShardRecord, view: &'a View) -> Option<&'a [NodeId]> {
    let reports = view.replicas(shard.group).filter(|(_, report)| !report.voters.is_empty());
    let newest = reports.max_by_key(|(node, it)| (it.epoch, it.last, view.is_up(*node)));
    newest.map(|(_, report)| &report.voters[..])
}

/// The unavailable nodes of a lost store of any kind. `None` if it is not lost.
pub fn lost_nodes(store: &str, state: &State, view: &View) -> Option<Vec<NodeId>> {
    if let Some(volume) = state.volume_of_store(store) {
        return volumes::outage(volume, state, view).map(|_| Vec::from_iter(volume.node()));
    }
    let shards = state.databases.get(store)?.shards.values();
    shards.filter_map(|it| lost_members(it, state, view)).reduce(|all, more| [all, more].concat())
}

/// Whether a step without a time limit should stop waiting for these unavailable nodes.
pub(crate) fn is_overdue(nodes: &[NodeId], view: &View) -> bool {
    nodes.iter().all(|node| !view.members.contains_key(node) || view.is_since(*node, MAX_WAIT_MS))
}

/// All stores, the largest first.
pub fn stores(state: &State, view: &View) -> Vec<StoreInfo> {
    let replicated = state.databases.values().map(|it| replicated_store(it, state, view));
    let volumes = state.volumes.values().map(|it| volume(it, state, view));
    let mut all = Vec::from_iter(replicated.chain(volumes));
    for store in &mut all {
        if state.is_being_restored(&store.name, u64::MAX) {
            store.state = StoreState::Restoring;
        } else if lost_nodes(&store.name, state, view).is_some() {
            store.state = StoreState::Lost;
        }
    }
    all.sort_by_key(|store| std::cmp::Reverse(store.bytes));
    all
}

fn replicated_store(store: &DatabaseRecord, state: &State, view: &View) -> StoreInfo {
    let shards = || store.shards.values();
    let is_whole = |shard: &ShardRecord| {
        let current =
            copies(shard, state).into_iter().filter(|it| view.is_current(*it, shard.group));
        view.serving_primary(shard.group).is_some()
            && current.count() >= state.replica_count(store).min(state.nodes.len())
    };
    let nodes = BTreeSet::from_iter(shards().flat_map(|shard| copies(shard, state)));
    StoreInfo {
        name: store.name.clone(),
        app: rung_api::app_of_database(store.owner()).to_owned(),
        state: match () {
            () if store.staging.is_some() || shards().any(|it| !it.founded) => StoreState::Creating,
            () if !shards().all(is_whole) => StoreState::Degraded,
            () if store.password.is_orphaned || store.is_inactive() => StoreState::Retained,
            () => StoreState::Serving,
        },
        bytes: shards().map(|shard| view.shard_bytes(shard.group)).sum(),
        nodes: nodes.into_iter().map(|node| state.node_name(node)).collect(),
        dirs: Vec::new(),
    }
}

fn volume(volume: &VolumeRecord, state: &State, view: &View) -> StoreInfo {
    let report = volume.current.and_then(|it| volumes::status(it, view));
    let app = state.apps.get(&volume.app).filter(|app| app.uses_volume());
    StoreInfo {
        name: volume.store_name(),
        app: volume.app.clone(),
        state: match () {
            () if volume.current.is_none() => StoreState::Creating,
            () if app.is_none() => StoreState::Retained,
            () if report.is_some_and(|it| it.is_write_blocked) => StoreState::Degraded,
            () => StoreState::Serving,
        },
        bytes: report.and_then(|it| it.bytes),
        nodes: Vec::from_iter(volume.node().map(|node| state.node_name(node))),
        dirs: app.and_then(|it| it.manifest()).map_or(Vec::new(), |it| it.volume_dirs().to_vec()),
    }
}

/// The bytes per second at which a new replica may copy a shard. Only a move whose source could
/// also stay has a limit.
pub fn copy_rate(shard: &ShardRecord, state: &State, view: &View) -> Option<u64> {
    let source = state.nodes.get(shard.placement.leaving.first()?)?;
    let (kind, (_, primary)) = (state.kind_of(shard), view.primary(shard.group)?);
    let is_optional = roles::may_keep(source, kind.role(), view)
        && !view.has_less_disk(source.id, FULL)
        && primary.voters.iter().all(|node| view.is_current(*node, shard.group));
    let is_snapshot = !matches!(kind, StoreKind::Postgres | StoreKind::Files);
    let bytes = view.shard_bytes(shard.group).filter(|_| is_snapshot).unwrap_or(0);
    is_optional.then_some(OPTIONAL_BYTES_PER_SECOND.max(bytes / MAX_SNAPSHOT_SECONDS))
}

/// The log index after which a node retains entries, so that a member that is down or behind
/// needs no snapshot.
pub fn retained_log(me: NodeId, group: GroupId, view: &View) -> Option<u64> {
    let own = view.copy(me, group).filter(|_| !view.has_less_disk(me, ROOMY))?;
    let last = |node: &NodeId| Some(view.copy(*node, group)?.last?.index);
    // A voter that is starting has not reported its position yet.
    let voters = own.voters.iter().filter(|node| **node != me).map(|node| last(node).unwrap_or(0));
    voters.chain(own.learners.iter().filter_map(last)).min()
}
