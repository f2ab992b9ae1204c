//! Which members of a group vote, and which node is its witness.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{NodeId, Role};

use super::{MAX_VOTERS, copies};
use crate::placement;
use crate::rules::rules;
use crate::state::{NodeRecord, ShardRecord, State};
use crate::view::View;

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
    for _ in 0..voter_count(members.len()) {
        let next = members.difference(&voters).copied().min_by_key(|node| {
            let in_dc = voters.iter().filter(|voter| dc(voter) == dc(node)).count();
            let is_pinned = shard.placement.primary == Some(*node);
            (!is_pinned, in_dc, !current.contains(node), primary != Some(*node))
        });
        voters.extend(next);
    }
    voters
}

/// Chooses the third vote of groups that have two replicas.
pub(super) struct Witnesses<'a> {
    state: &'a State,
    view: &'a View,
    candidates: Vec<&'a NodeRecord>,
    data_centers: BTreeSet<&'a str>,
    counts: BTreeMap<NodeId, usize>,
}

impl<'a> Witnesses<'a> {
    pub fn new(state: &'a State, view: &'a View) -> Self {
        let candidates = placement::candidates(Role::Control, state, view);
        let data_centers = candidates.iter().map(|node| node.dc.as_str()).collect();
        let mut counts = BTreeMap::new();
        let shards = state.databases.values().flat_map(|store| store.shards.values());
        for node in shards.filter_map(|shard| shard.witness) {
            *counts.entry(node).or_default() += 1;
        }
        Self { state, view, candidates, data_centers, counts }
    }

    /// A witness stays unless it is lost, or a data center without a replica could have it.
    pub fn choose(&mut self, shard: &ShardRecord, role: Role) -> Option<NodeId> {
        let replicas = copies(shard, self.state);
        let staying = replicas.difference(&shard.placement.leaving);
        if staying.clone().count() != 2 {
            return None;
        }
        let nodes = &self.state.nodes;
        let used: BTreeSet<&str> = staying.filter_map(|it| Some(&*nodes.get(it)?.dc)).collect();
        let stays = |node: &&NodeRecord| {
            !replicas.contains(&node.id)
                && !node.draining
                && !self.view.is_gone(node.id, rules(role).grace_ms)
        };
        let present = shard.witness.and_then(|node| nodes.get(&node)).filter(stays);
        let is_best = |node: &NodeRecord| {
            !used.contains(node.dc.as_str()) || self.data_centers.is_subset(&used)
        };
        // During a move, the leaving replica is a third member.
        if present.is_some_and(is_best) || replicas.len() > 2 {
            return present.map(|node| node.id);
        }
        let others = self.candidates.iter().filter(|node| !replicas.contains(&node.id));
        let best = others.min_by_key(|node| (!is_best(node), self.counts.get(&node.id)))?.id;
        *self.counts.entry(best).or_default() += 1;
        Some(best)
    }
}
