//! Cut links: pairs of live nodes that cannot reach each other directly.

use std::collections::BTreeSet;

use rung_proto::NodeId;

use crate::queries::view::View;
use crate::state::State;

/// The cut links that a node knows of.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CutLinks {
    /// Contains each link in both directions.
    links: BTreeSet<(NodeId, NodeId)>,
}

/// The cut links between two data centers, or within one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkOutage {
    /// `DC/DC`, in alphabetical order.
    pub subject: String,
    pub summary: String,
}

impl CutLinks {
    /// A link is cut if either end reports it and both are up.
    pub fn of(view: &View) -> Self {
        let mut links = BTreeSet::new();
        for (&node, soft) in &view.soft {
            for &peer in soft.unreachable.iter().filter(|it| view.is_up(node) && view.is_up(**it)) {
                links.extend([(node, peer), (peer, node)]);
            }
        }
        Self { links }
    }

    pub fn contains(&self, one: NodeId, other: NodeId) -> bool {
        self.links.contains(&(one, other))
    }

    /// The number of nodes that cannot reach `node`.
    pub fn count(&self, node: NodeId) -> usize {
        self.links.range((node, NodeId(0))..=(node, NodeId(u64::MAX))).count()
    }

    /// The voter with the fewest cut links, if it has fewer than `leader` and can take over: it
    /// must reach the leader, and a majority of voters for which `is_able` holds.
    pub fn better_leader(
        &self,
        leader: NodeId,
        voters: &BTreeSet<NodeId>,
        is_able: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let able = || voters.iter().copied().filter(|node| *node == leader || is_able(*node));
        let votes = |node| able().filter(|voter| !self.contains(node, *voter)).count();
        able()
            .filter(|node| self.count(*node) < self.count(leader) && !self.contains(leader, *node))
            .filter(|node| votes(*node) * 2 > voters.len())
            .min_by_key(|node| self.count(*node))
    }

    /// Groups the links by data center, because one failed route can cut thousands of them.
    pub fn outages(&self, state: &State) -> Vec<LinkOutage> {
        let end = |node: &NodeId| state.nodes.get(node).map(|it| (&it.dc, &it.name));
        let ends = self.links.iter().filter_map(|(from, to)| end(from).zip(end(to)));
        let ordered = ends.filter(|(from, to)| from < to);
        let mut links: Vec<_> = ordered.map(|(from, to)| ((from.0, to.0), from.1, to.1)).collect();
        links.sort_unstable();
        let outages = links.chunk_by(|one, other| one.0 == other.0).map(|links| {
            let ((from_dc, to_dc), from, to) = links[0];
            let ends = format!("between {from} in {from_dc} and {to} in {to_dc}");
            let summary = match links.len() {
                1 => format!("the link {ends} is down"),
                count => format!("{count} links are down, such as the one {ends}"),
            };
            LinkOutage { subject: format!("{from_dc}/{to_dc}"), summary }
        });
        outages.collect()
    }
}

impl View {
    /// Whether `to` is up, and `from` does not report it as unreachable.
    pub fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        self.is_up(to) && self.soft.get(&from).is_none_or(|soft| !soft.unreachable.contains(&to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::{Action, reconcile};
    use crate::samples::{cluster, ids, kill, view};

    /// Nodes 1 to 3 vote. The first node of each pair reports the second.
    fn with_cuts(state: &State, cuts: &[(u64, u64)]) -> View {
        let mut view = View { voters: ids(&[1, 2, 3]), ..view(state) };
        for (from, to) in cuts {
            view.soft.get_mut(&NodeId(*from)).unwrap().unreachable.push(NodeId(*to));
        }
        view
    }

    #[test]
    fn the_control_leader_moves_to_the_voter_that_all_can_reach_and_stays_there() {
        let state = cluster(&["east", "west", "north"]).state;
        let successor = |leader, cuts: &[_]| {
            let actions = reconcile(NodeId(leader), &state, &with_cuts(&state, cuts));
            actions.into_iter().find_map(|action| match action {
                Action::TransferLeadership(node) => Some(node.0),
                _ => None,
            })
        };
        assert_eq!([1, 2, 3].map(|it| successor(it, &[(1, 2)])), [Some(3), Some(3), None]);
        assert_eq!(successor(1, &[]), None);
        assert_eq!(successor(1, &[(1, 2), (3, 2)]), None, "node 3 is no better");
        assert_eq!(successor(1, &[(1, 2), (1, 3)]), None, "no voter would get the request");
    }

    #[test]
    fn links_between_live_nodes_are_reported_once_per_pair_of_data_centers() {
        let state = cluster(&["west", "east", "north", "west"]).state;
        let mut view = with_cuts(&state, &[(1, 2), (2, 1), (4, 2)]);
        let summaries = |view: &View| {
            Vec::from_iter(CutLinks::of(view).outages(&state).into_iter().map(|it| it.summary))
        };
        let both = "2 links are down, such as the one between n2 in east and n1 in west";
        assert_eq!(summaries(&view), [both]);
        kill(&mut view, 1);
        assert_eq!(summaries(&view), ["the link between n2 in east and n4 in west is down"]);
    }
}
