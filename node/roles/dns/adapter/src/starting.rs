//! Keeps load balancers out of responses until they listen.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rung_control_plane::State;
use rung_dns::Zones;
use rung_host::Host;
use rung_proto::soft::Shared;
use rung_proto::{NodeId, Role};

/// The owners of `lb` that report that their ports are closed. An owner that has reported nothing
/// counts as listening, because a name server that has just started has no reports yet.
pub fn closed_balancers(host: &Host, state: &State) -> BTreeSet<NodeId> {
    let (mine, others) = (host.soft.mine(), host.soft.watch_others().borrow().clone());
    let is_closed = |it: &&Shared| state.owns(it.node, Role::Lb) && !it.serving.contains(&Role::Lb);
    let others = others.values().filter(|it| it.node != host.id);
    others.chain([&mine]).filter(is_closed).map(|it| it.node).collect()
}

/// Removes these balancers, except from a zone that would have no address left: resolvers cache
/// an empty response, while clients retry a refused connection.
pub fn omit(zones: &mut Zones, closed: &BTreeSet<NodeId>, state: &State) {
    let nodes = closed.iter().filter_map(|node| state.nodes.get(node));
    let addresses: BTreeSet<IpAddr> = nodes.flat_map(|node| node.advertised()).collect();
    for zone in &mut zones.zones {
        if zone.targets.iter().any(|target| !addresses.contains(&target.address)) {
            zone.targets.retain(|target| !addresses.contains(&target.address));
        }
    }
}
