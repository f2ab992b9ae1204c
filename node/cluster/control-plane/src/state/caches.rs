//! What the caches of all apps may take on nodes.

use std::collections::BTreeMap;

use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

/// Limits in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CacheLimits {
    /// For nodes that have none of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    every: Option<u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    nodes: BTreeMap<NodeId, u64>,
}

impl CacheLimits {
    pub fn are_none(&self) -> bool {
        *self == Self::default()
    }

    pub fn of(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node).copied().or(self.every)
    }

    /// Sets that of a node, or of all that have none of their own, or takes it away. Says
    /// whether it was another one.
    pub fn set(&mut self, node: Option<NodeId>, bytes: Option<u64>) -> bool {
        let before = match (node, bytes) {
            (None, bytes) => std::mem::replace(&mut self.every, bytes),
            (Some(node), Some(bytes)) => self.nodes.insert(node, bytes),
            (Some(node), None) => self.nodes.remove(&node),
        };
        before != bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_own_limit_counts_before_that_of_all() {
        let (mut limits, [one, two]) = (CacheLimits::default(), [NodeId(1), NodeId(2)]);
        assert!(limits.set(None, Some(10)) && limits.set(Some(one), Some(20)));
        assert!(!limits.set(Some(one), Some(20)));
        assert_eq!([one, two].map(|node| limits.of(node)), [Some(20), Some(10)]);
        assert!(limits.set(Some(one), None) && limits.set(None, None));
        assert!(limits.are_none());
    }
}
