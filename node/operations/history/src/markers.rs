//! The events that are shown beside the metrics.

use std::collections::BTreeMap;

use rung_control_plane::State;
use rung_proto::api::{Event, Marker};
use rung_proto::soft::{CopyKind, Shared};
use rung_proto::{GroupId, NodeId};
use rung_series::Cluster;

pub fn of_event(event: &Event) -> Option<Marker> {
    let kind = match event.kind.as_str() {
        "release" => "deploy",
        "database-recovered" | "generation-begun" => "failover",
        "node-left" => "node-down",
        kind @ ("maintenance" | "node-down" | "node-up" | "node-joined" | "node-removed") => kind,
        _ => return None,
    };
    Some(Marker {
        at_ms: event.at_ms,
        kind: kind.to_owned(),
        app: event.app.clone(),
        node: event.node.clone(),
        message: event.message.clone(),
    })
}

pub fn cluster(state: &State) -> Cluster {
    Cluster {
        members: state.nodes.values().map(|node| (node.id, node.name.clone())).collect(),
        markers: state.events.iter().filter_map(of_event).collect(),
    }
}

/// Detects that this node has taken over as a primary. The control log has no event for that,
/// because each store elects its primary itself.
#[derive(Default)]
pub struct Failovers {
    /// The highest epoch that was seen for each group, and its primary.
    primaries: BTreeMap<GroupId, (u64, NodeId)>,
}

impl Failovers {
    pub fn observe<'a>(
        &mut self,
        me: NodeId,
        nodes: impl Iterator<Item = &'a Shared>,
        state: &State,
        at_ms: u64,
    ) -> Vec<Marker> {
        let before = std::mem::take(&mut self.primaries);
        let mut markers = Vec::new();
        for (node, copy) in nodes.flat_map(|it| it.databases.iter().map(|copy| (it.node, copy))) {
            let previous = before.get(&copy.group).copied();
            let current = (copy.kind == CopyKind::Primary).then_some((copy.epoch, node));
            if let Some(latest) = current.max(previous) {
                let known = self.primaries.entry(copy.group).or_insert(latest);
                *known = latest.max(*known);
            }
            if let Some((epoch, former)) = previous
                && current == Some((copy.epoch, me))
                && former != me
                && copy.epoch > epoch
            {
                let (name, store) = (state.node_name(me), &copy.database);
                let shard = match copy.shard {
                    0 => String::new(),
                    shard => format!(" shard {shard}"),
                };
                let former = state.node_name(former);
                markers.push(Marker {
                    at_ms,
                    kind: "failover".to_owned(),
                    // The stores of queues and buckets are named `queue/APP` and `files/APP`.
                    app: store.rsplit('/').next().map(str::to_owned),
                    message: format!("{name} replaced {former} as the primary of {store}{shard}"),
                    node: Some(name),
                });
            }
        }
        markers
    }
}
