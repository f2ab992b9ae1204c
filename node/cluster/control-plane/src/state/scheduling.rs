//! The scheduler's settings and its recorded decisions.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{NodeId, Role};
use serde::{Deserialize, Serialize};

use super::{DatabaseRecord, State};

/// How long after `ctl rebalance` optional moves start without the usual delay.
const REQUEST_MS: u64 = 60_000;

/// The cluster-wide settings of the scheduler.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Scheduling {
    /// Set by `ctl rebalance off`.
    pub paused: bool,
    /// The time of the latest `ctl rebalance`.
    pub requested_ms: Option<u64>,
    pub pools: BTreeMap<Role, PoolRecord>,
    /// The shards that `ctl grow` found hot, by store. Their primaries are kept apart.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub hot: BTreeMap<String, BTreeSet<u32>>,
    #[serde(skip_serializing_if = "super::regions::Regions::is_empty")]
    pub regions: super::regions::Regions,
}

/// The pool of a store role. Its members are the role's owners.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolRecord {
    /// The wanted number of members; see [`State::pool_size`].
    pub size: u32,
    /// An operator has set the size, so the pool does not grow automatically.
    pub fixed: bool,
    /// Since when a move would improve the balance.
    pub uneven_since_ms: Option<u64>,
}

/// Where a shard's replicas should be. The primary changes the group's membership to match.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaSet {
    /// Empty until the scheduler has placed the shard.
    pub replicas: BTreeSet<NodeId>,
    /// The replicas that are removed once all others have caught up.
    pub leaving: BTreeSet<NodeId>,
    /// When `replicas` last changed.
    pub changed_ms: u64,
    /// The targets of `ctl role add` and `ctl move`.
    pub pinned: BTreeSet<NodeId>,
    /// The target of `ctl promote`.
    pub primary: Option<NodeId>,
    /// The data center in which the primary stays, unless `primary` is set.
    pub home: Option<String>,
    /// The node that the scheduler is making the primary.
    pub handover: Option<NodeId>,
    /// When that began. It outlasts a failed handover, and delays the next.
    pub handover_ms: u64,
}

impl ReplicaSet {
    /// The replicas that remain when the present move has finished.
    pub fn staying(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().copied().filter(|node| !self.leaving.contains(node))
    }

    /// Whether a node is among [`Self::staying`].
    pub fn keeps(&self, node: NodeId) -> bool {
        self.replicas.contains(&node) && !self.leaving.contains(&node)
    }

    pub(crate) fn unpin(&mut self) {
        (self.pinned, self.primary, self.home) = (BTreeSet::new(), None, None);
    }

    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Scheduling {
    pub fn is_hot(&self, store: &str, shard: u32) -> bool {
        self.hot.get(store).is_some_and(|shards| shards.contains(&shard))
    }

    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn pool(&self, role: Role) -> PoolRecord {
        self.pools.get(&role).copied().unwrap_or_default()
    }

    /// Whether an operator has just requested a rebalance.
    pub fn is_requested(&self, now_ms: u64) -> bool {
        self.requested_ms.is_some_and(|at| now_ms.abs_diff(at) < REQUEST_MS)
    }
}

impl State {
    /// The stores that a role's nodes hold.
    pub fn stores_of(&self, role: Role) -> impl Iterator<Item = &DatabaseRecord> {
        self.databases.values().filter(move |store| store.kind.role() == role)
    }

    /// The wanted number of replicas of each of a store's shards, including the primary.
    pub fn replica_count(&self, store: &DatabaseRecord) -> usize {
        let default = || self.roles.get(&store.kind.role()).map_or(0, |role| role.want);
        store.replica_count.unwrap_or_else(default).max(1) as usize
    }

    /// The largest replica count of a role: its default, or that of one store.
    pub fn max_replica_count(&self, role: Role) -> usize {
        let counts = self.stores_of(role).filter_map(|store| store.replica_count);
        counts.chain(self.roles.get(&role).map(|role| role.want)).max().unwrap_or(0) as usize
    }

    /// The number of nodes that should have a role.
    pub fn pool_size(&self, role: Role) -> usize {
        self.max_replica_count(role).max(self.scheduling.pool(role).size as usize)
    }

    /// The apps and databases on whose placement an operation relies.
    pub(crate) fn locked_apps(&self) -> BTreeSet<&str> {
        let running = self.operations.values().filter(|it| !it.state.is_finished());
        let subjects = running.flat_map(|it| &it.subjects).filter_map(|subject| {
            subject.strip_prefix("database/").or_else(|| subject.strip_prefix("app/"))
        });
        let staged = self.databases.values().filter(|store| store.staging.is_some());
        subjects.chain(staged.map(DatabaseRecord::owner)).collect()
    }

    /// Whether moves that only improve the balance are allowed.
    pub fn may_rebalance(&self) -> bool {
        !self.scheduling.paused
    }
}
