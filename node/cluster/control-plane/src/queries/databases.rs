//! Which nodes the groups of the databases should have.
//!
//! The [scheduler](crate::decisions::scheduler) records each shard's replica set. The group's own
//! membership says which nodes are in it, and its primary changes that step by step. So a node that
//! has left the set keeps its replica for as long as the group counts on it.

mod blobs;
mod missing_votes;
pub(crate) mod node_removal;
pub mod postgres;
pub mod recovery;
mod spread;
pub mod staging;
mod votes;

use std::collections::BTreeSet;

use rung_api::soft::{CopyKind, CopyStatus};
use rung_proto::{NodeId, Role};

use crate::queries::lifecycle::ReplicaState;
use crate::queries::view::View;
use crate::state::{ShardRecord, State};
pub use blobs::Blobs;
pub(crate) use missing_votes::{MissingVotes, missing_votes};
pub use spread::shards_told;
pub(crate) use spread::{new_shards_ready, rows_that_would_go, slots_in_place, slots_placed};
pub use votes::best_voters;
pub(crate) use votes::voter_count;

/// A group has so many voters at most.
pub(crate) const MAX_VOTERS: usize = 5;

/// How long a node must have been up before it counts that it says nothing of a copy: it
/// opens what it has after it has started.
pub(crate) const SETTLED_MS: u64 = 60_000;

/// Whether a node has a copy of a store that was removed.
pub(crate) fn has_dropped(node: NodeId, store: &str, state: &State, view: &View) -> bool {
    let copies = view.soft.get(&node).map(|soft| &soft.databases);
    copies.into_iter().flatten().any(|copy| state.is_dropped(copy.group, store))
}

/// The nodes that should hold a copy of a shard; of one on PostgreSQL see
/// [`postgres::copies`].
pub fn copies(shard: &ShardRecord, state: &State) -> BTreeSet<NodeId> {
    let recorded = &shard.placement.replicas;
    if recorded.is_empty() {
        // Before the scheduler's format, every owner of the role has a replica.
        return owners_in_cluster(state.kind_of(shard).role(), state);
    }
    recorded.iter().copied().filter(|node| state.nodes.contains_key(node)).collect()
}

/// The witness of a shard whose group has these `voters`. Until a shard with two replicas is
/// assigned one, an absent voter keeps the third vote.
pub fn acting_witness(
    shard: &ShardRecord,
    voters: &BTreeSet<NodeId>,
    state: &State,
    view: &View,
) -> Option<NodeId> {
    let replicas = copies(shard, state);
    let is_absent = |node: &NodeId| {
        replicas.len() == 2
            && !replicas.contains(node)
            && !view.is_up(*node)
            && state.nodes.get(node).is_some_and(|record| !record.draining)
    };
    let assigned = shard.witness.filter(|node| !replicas.contains(node));
    assigned.or_else(|| voters.iter().copied().find(is_absent)).or(shard.witness)
}

/// The owners of a role that are still part of the cluster.
pub(crate) fn owners_in_cluster(role: Role, state: &State) -> BTreeSet<NodeId> {
    let owners = state.role(role).owners;
    owners.into_keys().filter(|node| state.nodes.contains_key(node)).collect()
}

/// The voters that a shard's group should have, given those that it has: every
/// copy and the witness, an odd number where more than two are there.
pub fn voters(
    copies: &BTreeSet<NodeId>,
    witness: Option<NodeId>,
    current: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let mut wanted: Vec<NodeId> = copies.iter().copied().chain(witness).collect();
    // Those that vote already come first, so that as little as possible changes.
    wanted.sort_by_key(|node| (!current.contains(node), *node));
    wanted.dedup();
    let count = voter_count(wanted.len());
    wanted.into_iter().take(count).collect()
}

/// Whether a shard's group is about to give a copy a vote: with those that vote already and
/// those that could, it is one of an odd number of at most five.
pub fn is_to_vote(
    node: NodeId,
    shard: &ShardRecord,
    primary: &CopyStatus,
    state: &State,
    view: &View,
) -> bool {
    let current: BTreeSet<NodeId> = primary.voters.iter().copied().collect();
    let could = |other: &NodeId| {
        let replica = ReplicaState::of(*other, shard.group, view);
        current.contains(other)
            || *other == node
            || !matches!(replica, ReplicaState::Absent | ReplicaState::Suspect)
    };
    let copies = copies(shard, state).into_iter().filter(could).collect();
    let best = best_voters(shard, None, &current, state);
    let favored = if best.iter().all(could) { &best } else { &current };
    voters(&copies, shard.witness.filter(could), favored).contains(&node)
}

/// Why the copy on a node cannot become the primary of a shard now; nothing when
/// it can.
pub fn cannot_lead(node: NodeId, shard: &ShardRecord, view: &View) -> Option<String> {
    if !view.is_up(node) {
        return Some("is down".to_owned());
    }
    let Some(copy) = view.copy(node, shard.group) else {
        return Some("has no replica".to_owned());
    };
    let voters = view.primary(shard.group).map(|(_, primary)| &primary.voters);
    match copy.kind {
        CopyKind::Primary => Some("is the primary".to_owned()),
        CopyKind::Witness => Some("is a witness and stores only the log".to_owned()),
        CopyKind::Replica => match ReplicaState::of(node, shard.group, view) {
            ReplicaState::Copying => Some(format!(
                "is catching up{}",
                copy.lag_ms.map(|ms| format!(", {ms} ms behind")).unwrap_or_default()
            )),
            ReplicaState::Absent | ReplicaState::Suspect => {
                Some(copy.problem.clone().unwrap_or_else(|| "has a failed replica".to_owned()))
            }
            ReplicaState::Current | ReplicaState::Leaving => match voters {
                Some(voters) if !voters.contains(&node) => Some("is not a voter yet".to_owned()),
                Some(_) => None,
                None => Some("must wait for its replication group to elect a primary".to_owned()),
            },
        },
    }
}
