//! Chooses the nodes that store the history of the whole cluster. Every node computes the same
//! choice from the control state and membership, so it needs no quorum.

use std::collections::BTreeMap;

use rung_host::Host;
use rung_proto::NodeId;

const MAX_HOLDERS: usize = 5;
/// A holder that is down for this long is replaced until it returns.
const GRACE_MS: u64 = 60_000;

/// The nodes that store all frames. The others store only their own.
pub struct Holders(Option<Vec<NodeId>>);

impl Holders {
    pub fn now(host: &Host) -> Self {
        let (state, view) = (host.control.state(), host.view());
        let mut nodes =
            Vec::from_iter(state.nodes.values().filter(|it| !view.is_gone(it.id, GRACE_MS)));
        nodes.sort_by_key(|node| (node.joined, node.id));
        let is_limited = nodes.len() > MAX_HOLDERS;
        Self(is_limited.then(|| choose(nodes.iter().map(|node| (node.id, node.dc.as_str())))))
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.0.as_ref().is_none_or(|holders| holders.contains(&node))
    }

    /// The holders that `node` reads from, in order of preference. Empty if it is one itself.
    pub fn sources_of(self, node: NodeId) -> Vec<NodeId> {
        self.0.filter(|holders| !holders.contains(&node)).unwrap_or_default()
    }
}

/// Takes the first node of each data center, then the second of each, and so on.
fn choose<'a>(nodes: impl Iterator<Item = (NodeId, &'a str)>) -> Vec<NodeId> {
    let mut counts = BTreeMap::new();
    let mut ranked = Vec::from_iter(nodes.map(|(node, dc)| {
        (*counts.entry(dc).and_modify(|count: &mut usize| *count += 1).or_default(), node)
    }));
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(MAX_HOLDERS).map(|(_, node)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holders_are_the_oldest_nodes_of_every_data_center() {
        let dcs = ["east", "east", "east", "east", "east", "west", "west", "west", "north"];
        assert_eq!(choose((1..).map(NodeId).zip(dcs)), [1, 6, 9, 2, 7].map(NodeId));
    }
}
