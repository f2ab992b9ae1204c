//! A cluster of two data centers can lose one only if all majorities are in the other.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::NodeId;

use super::lifecycle::last_voters;
use super::view::View;
use crate::state::{ShardRecord, State};

/// A shard weighs one, plus one for each of these that it stores.
const WEIGHT_BYTES: u64 = 64 << 20;

/// The one of exactly two data centers that should have all majorities: where most of the data has
/// its majority, so that little is copied, or else where the control group has.
pub(crate) fn main_dc<'a>(state: &'a State, view: &View) -> Option<&'a str> {
    let dcs = BTreeSet::from_iter(state.nodes.values().map(|node| &node.dc));
    if dcs.len() != 2 || state.databases.is_empty() {
        return None;
    }
    let mut sizes = BTreeMap::new();
    for replica in view.soft.values().flat_map(|soft| &soft.replica_use) {
        let bytes = sizes.entry(replica.group).or_insert(0);
        *bytes = replica.bytes.max(*bytes);
    }
    let control = majority(&Vec::from_iter(view.voters.iter().copied()), state);
    let mut weights = BTreeMap::from_iter(control.map(|dc| (dc, 0)));
    let stores = state.databases.values().filter(|store| !store.is_inactive());
    for shard in stores.flat_map(|store| store.shards.values()) {
        let Some(dc) = majority_dc(shard, state, view) else { continue };
        let bytes = sizes.get(&shard.group).copied().unwrap_or(0);
        *weights.entry(dc).or_insert(0) += 1 + bytes / WEIGHT_BYTES;
    }
    weights.into_iter().max_by_key(|(dc, weight)| (*weight, Some(*dc) == control)).map(|it| it.0)
}

/// The data center with most of a shard's votes, after the move in progress.
fn majority_dc<'a>(shard: &ShardRecord, state: &'a State, view: &View) -> Option<&'a str> {
    match Vec::from_iter(shard.placement.staying().chain(shard.witness)) {
        members if matches!(members.len(), 3 | 5) => majority(&members, state),
        _ => majority(last_voters(shard, view)?, state),
    }
}

/// `None` for fewer than three voters, which tolerate no loss.
fn majority<'a>(voters: &[NodeId], state: &'a State) -> Option<&'a str> {
    let dcs = || voters.iter().filter_map(|node| Some(state.nodes.get(node)?.dc.as_str()));
    dcs().find(|dc| voters.len() >= 3 && dcs().filter(|it| it == dc).count() * 2 > voters.len())
}
