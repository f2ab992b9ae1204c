//! Which nodes form the pool of a store role.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{NodeId, Role};

use crate::decisions::placement::alternate_data_centers;
use crate::state::{NodeRecord, State};

/// Extends `chosen`, the nodes for one replica set, to the size of the role's pool. Present
/// members stay. New ones are the emptiest nodes of the data centers that have the fewest.
pub(crate) fn widen<'a>(
    role: Role,
    chosen: &mut Vec<&'a NodeRecord>,
    eligible: &[&'a NodeRecord],
    state: &State,
) {
    let size = state.pool_size(role);
    let taken: BTreeSet<NodeId> = chosen.iter().map(|node| node.id).collect();
    let rest = eligible.iter().copied().filter(|node| !taken.contains(&node.id));
    let (members, others): (Vec<_>, Vec<_>) = rest.partition(|node| state.owns(node.id, role));
    for (mut nodes, sign) in [(members, -1), (others, 1)] {
        if chosen.len() >= size {
            return;
        }
        if chosen.len() + nodes.len() > size {
            // A shrinking pool keeps its fullest members, so that less data moves.
            let mut replicas: BTreeMap<NodeId, i64> = BTreeMap::new();
            let shards = state.databases.values().flat_map(|store| store.shards.values());
            for node in shards.flat_map(|shard| shard.placement.staying()) {
                *replicas.entry(node).or_default() += sign;
            }
            nodes.sort_by_key(|node| (replicas.get(&node.id).copied().unwrap_or(0), node.joined));
            nodes = alternate_data_centers(&nodes, chosen);
        }
        nodes.truncate(size - chosen.len());
        chosen.extend(nodes);
    }
}
