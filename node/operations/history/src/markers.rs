//! The events that are shown beside the metrics.

use rung_api::{Event, Marker};
use rung_control_plane::State;
use rung_control_plane::queries::failovers::Failover;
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

/// Unlike its event, this marker needs no control quorum.
pub fn of_failover(failover: Failover, state: &State, at_ms: u64) -> Marker {
    let (name, former) = (state.node_name(failover.node), state.node_name(failover.former));
    Marker {
        at_ms,
        kind: "failover".to_owned(),
        app: Some(failover.app),
        message: format!("{name} replaced {former} as the primary of {}", failover.shard),
        node: Some(name),
    }
}
