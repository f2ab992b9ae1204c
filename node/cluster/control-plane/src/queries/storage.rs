//! Storage faults of nodes, and whether the cluster can do without a faulty node or replica.

use std::collections::BTreeMap;

use rung_api::soft::{CopyState, StorageFault};
use rung_proto::NodeId;

use crate::queries::lifecycle::last_voters;
use crate::queries::view::View;
use crate::state::{ShardRecord, State};

/// The kind of fault that a node reports for some time after its disk has stalled.
pub const PROBATION: &str = "probation";

/// Such a node serves and votes, but gets no work that another node can take.
pub fn is_on_probation(node: NodeId, view: &View) -> bool {
    let mut faults = view.soft.get(&node).into_iter().flat_map(|soft| &soft.storage_faults);
    faults.any(|fault| fault.node == node && fault.kind == PROBATION)
}

/// Each fault once, although several nodes may report it.
pub fn faults<'a>(state: &State, view: &'a View) -> Vec<&'a StorageFault> {
    let reports = view.soft.iter().filter(|(node, _)| view.is_up(**node));
    let faults = reports.flat_map(|(_, soft)| &soft.storage_faults);
    let faults = faults.filter(|it| state.nodes.contains_key(&it.node));
    BTreeMap::from_iter(faults.map(|it| ((it.node, &it.kind), it))).into_values().collect()
}

/// Whether a shard has no majority without the replica on `node`.
pub fn needs_replica(node: NodeId, shard: &ShardRecord, view: &View) -> bool {
    let can_vote = |other| {
        let report = view.copy(other, shard.group).filter(|_| view.is_up(other));
        report.is_some_and(|it| it.state != CopyState::Broken && !it.abstains)
    };
    is_decisive(node, last_voters(shard, view).unwrap_or_default(), can_vote)
}

/// Whether the control group, a shard or a volume is unavailable without `node`.
pub fn needs_node(node: NodeId, state: &State, view: &View) -> bool {
    let mut shards = state.databases.values().flat_map(|store| store.shards.values());
    is_decisive(node, &Vec::from_iter(view.voters.iter().copied()), |it| view.is_up(it))
        || shards.any(|shard| needs_replica(node, shard, view))
        || state.volumes.values().any(|volume| volume.node() == Some(node))
}

fn is_decisive(node: NodeId, voters: &[NodeId], can_vote: impl Fn(NodeId) -> bool) -> bool {
    let others = voters.iter().filter(|it| **it != node && can_vote(**it));
    voters.contains(&node) && others.count() * 2 <= voters.len()
}
