//! Which members of a group vote, and which node is its witness.

use std::collections::BTreeSet;

use rung_proto::NodeId;

use super::MAX_VOTERS;
use crate::queries::databases::copies;
use crate::state::{ShardRecord, State};

/// The number of voters among this many members: odd if there are more than two.
pub(crate) fn voter_count(members: usize) -> usize {
    match members {
        0..=2 => members,
        _ => (members - usize::from(members.is_multiple_of(2))).min(MAX_VOTERS),
    }
}

/// The members that should vote once all are ready. They span as many data centers as possible
/// and include a pinned primary. Otherwise the `current` voters stay, above all the `primary`.
pub fn best_voters(
    shard: &ShardRecord,
    primary: Option<NodeId>,
    current: &BTreeSet<NodeId>,
    state: &State,
) -> BTreeSet<NodeId> {
    let mut members = copies(shard, state);
    members.extend(shard.witness);
    let dc = |node: &NodeId| state.nodes.get(node).map(|record| &record.dc);
    let mut voters = BTreeSet::new();
    let mut stores =
        state.databases.values().filter(|it| it.shards.values().any(|it| it.group == shard.group));
    let has_choice =
        members.len() > voter_count(members.len()) && !state.scheduling.regions.is_empty();
    let home = has_choice.then(|| state.replica_home(stores.next()?.owner())).flatten();
    for _ in 0..voter_count(members.len()) {
        let next = members.difference(&voters).copied().min_by_key(|node| {
            let in_dc = voters.iter().filter(|voter| dc(voter) == dc(node)).count();
            let is_pinned = shard.placement.primary == Some(*node);
            let misses_home = voters.iter().chain([node]).all(|it| state.is_away(*it, home));
            (!is_pinned, misses_home, in_dc, !current.contains(node), primary != Some(*node))
        });
        voters.extend(next);
    }
    voters
}
