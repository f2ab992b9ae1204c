//! Detects changes of primaries in the nodes' reports. Each store elects its primary itself, so the
//! control state does not record them.

use std::collections::BTreeMap;

use rung_api::soft::{CopyKind, Shared};
use rung_proto::{GroupId, NodeId};

use crate::state::State;

/// A failover or a planned switchover.
pub struct Failover {
    pub app: String,
    /// The store's name, with the shard's number unless that is 0.
    pub shard: String,
    pub epoch: u64,
    pub node: NodeId,
    pub former: NodeId,
    group: GroupId,
}

#[derive(Default)]
pub struct Failovers {
    /// The highest epoch that was seen for each group, and its primary.
    primaries: BTreeMap<GroupId, (u64, NodeId)>,
}

impl Failovers {
    /// Returns the changes since the previous call.
    pub fn observe<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a Shared>,
        state: &State,
    ) -> Vec<Failover> {
        let before = std::mem::take(&mut self.primaries);
        let mut changes = Vec::new();
        for (node, replica) in nodes.flat_map(|it| it.databases.iter().map(|db| (it.node, db))) {
            let (group, epoch) = (replica.group, replica.epoch);
            let previous = before.get(&group).copied();
            let current = (replica.kind == CopyKind::Primary).then_some((epoch, node));
            if let Some(latest) = current.max(previous) {
                let known = self.primaries.entry(group).or_insert(latest);
                *known = latest.max(*known);
            }
            if let Some((_, former)) = previous.filter(|it| it.0 < epoch && it.1 != node)
                && current.is_some()
                && let Some(store) = state.databases.get(&replica.database)
            {
                let shard = match replica.shard {
                    0 => store.name.clone(),
                    number => format!("{} shard {number}", store.name),
                };
                let app = store.owner().to_owned();
                changes.push(Failover { app, shard, epoch, node, former, group });
            }
        }
        changes
    }

    /// Whether its node is still the last known primary.
    pub fn is_latest(&self, failover: &Failover) -> bool {
        self.primaries.get(&failover.group).is_some_and(|it| it.1 == failover.node)
    }
}
