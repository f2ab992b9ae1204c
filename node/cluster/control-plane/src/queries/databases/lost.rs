//! Stores that cannot serve again unless nodes return, so that a restore must create them anew.

use rung_proto::NodeId;
use rung_proto::soft::CopyState;

use super::{SETTLED_MS, copies};
use crate::queries::view::View;
use crate::state::{DatabaseRecord, ShardRecord, State};

/// The nodes of the shards that have no majority left. `None` if the store is not lost.
pub(crate) fn lost_nodes(
    store: &DatabaseRecord,
    state: &State,
    view: &View,
) -> Option<Vec<NodeId>> {
    let lost = store.shards.values().filter_map(|shard| lost_members(shard, state, view));
    lost.reduce(|all, more| [all, more].concat())
}

fn lost_members(shard: &ShardRecord, state: &State, view: &View) -> Option<Vec<NodeId>> {
    let serves = view.primary(shard.group).is_some_and(|(_, it)| it.state == CopyState::Serving);
    let mut members = &copies(shard, state) | &shard.placement.replicas;
    members.extend(shard.witness);
    let is_lost = |node: &NodeId| match view.copy(*node, shard.group) {
        _ if !state.nodes.contains_key(node) || !view.is_up(*node) => true,
        Some(replica) => replica.state == CopyState::Broken,
        None => view.is_since(*node, SETTLED_MS),
    };
    let lost: Vec<NodeId> = members.iter().copied().filter(is_lost).collect();
    (shard.founded && !serves && lost.len() * 2 >= members.len()).then_some(lost)
}
