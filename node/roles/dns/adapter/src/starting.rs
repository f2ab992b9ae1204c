//! Keeps load balancers and edges out of responses until they listen.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rung_control_plane::State;
use rung_dns::Zones;
use rung_host::Host;
use rung_proto::{NodeId, Role};

const ROLES: [Role; 2] = [Role::Lb, Role::Cdn];

/// The owners that report that their ports are closed. An owner that has reported nothing
/// counts as listening, because a name server that has just started has no reports yet.
pub fn closed_balancers(host: &Host, state: &State) -> BTreeSet<(Role, NodeId)> {
    let (mine, others) = (host.soft.mine(), host.soft.watch_others().borrow().clone());
    let others = others.values().filter(|it| it.node != host.id);
    let all = others.chain([&mine]).flat_map(|it| ROLES.map(|role| (role, it)));
    let closed = all.filter(|(role, it)| state.owns(it.node, *role) && !it.serving.contains(role));
    closed.map(|(role, it)| (role, it.node)).collect()
}

/// Removes these balancers, except from a zone that would have no address left: resolvers cache
/// an empty response, while clients retry a refused connection.
pub fn omit(zones: &mut Zones, closed: &BTreeSet<(Role, NodeId)>, state: &State) {
    for role in ROLES {
        let nodes = closed.iter().filter(|it| it.0 == role).filter_map(|it| state.nodes.get(&it.1));
        let addresses: BTreeSet<IpAddr> = nodes.flat_map(|node| node.advertised()).collect();
        for zone in &mut zones.zones {
            let targets = if role == Role::Lb { &mut zone.targets } else { &mut zone.edges };
            if targets.iter().any(|target| !addresses.contains(&target.address)) {
                targets.retain(|target| !addresses.contains(&target.address));
            }
        }
    }
}
