//! The zones of a name server, from what the cluster agreed on.

use std::collections::BTreeMap;

use rung_api::DnsRecord;
use rung_control_plane::State;
use rung_control_plane::queries::upgrade::withdrawn_node;
use rung_control_plane::state::{AppRecord, NodeRecord};
use rung_dns::{LbTarget, Locations, NameServer, Zone, Zones};
use rung_membership::{MemberState, MembershipView};
use rung_proto::{NodeId, Prefix, Role};

/// The name whose TXT records authorities look at (RFC 8555, 8.4).
const PROOF_NAME: &str = "_acme-challenge";
/// Seconds that such a record may be cached: the next one is another.
const PROOF_TTL: u32 = 1;

/// The nodes that own a role, those that joined first before the others.
pub fn owners(role: Role, state: &State) -> Vec<&NodeRecord> {
    let owners = state.role(role).owners;
    let mut nodes: Vec<_> =
        state.nodes.values().filter(|node| owners.contains_key(&node.id)).collect();
    nodes.sort_by_key(|node| (node.joined, node.id));
    nodes
}

/// Who answers for a domain.
pub fn name_servers(domain: &str, state: &State) -> Vec<NameServer> {
    let server = |(number, node): (u32, &NodeRecord)| NameServer {
        name: format!("ns{number}.{domain}"),
        addresses: node.advertised(),
    };
    rung_control_plane::state::name_servers::numbered(state).into_iter().map(server).collect()
}

/// Every domain that is answered for, with the app that has it.
pub fn domains(state: &State) -> BTreeMap<String, Option<String>> {
    let mut domains: BTreeMap<String, Option<String>> =
        state.domains.keys().map(|domain| (domain.clone(), None)).collect();
    for app in state.apps.values() {
        if let Some(manifest) = app.manifest().filter(|manifest| !manifest.domain.is_empty()) {
            domains.insert(manifest.domain.clone(), Some(app.name.clone()));
        }
    }
    // The other names of an app are in those domains, or in one of their own.
    for app in state.apps.values() {
        for alias in app.manifest().into_iter().flat_map(|manifest| &manifest.aliases) {
            let domain = alias.strip_prefix("*.").unwrap_or(alias);
            if enclosing(domain, domains.keys()).is_none() {
                domains.insert(domain.to_owned(), Some(app.name.clone()));
            }
        }
    }
    for app in state.apps.values() {
        let mut hosts = app.bucket_hosts();
        // `D` before `APP.D`, which is in its zone.
        hosts.sort_by_key(String::len);
        for host in hosts {
            if enclosing(&host, domains.keys()).is_none() {
                domains.insert(host, Some(app.name.clone()));
            }
        }
    }
    domains
}

/// The longest domain that a host is in.
fn enclosing<'d>(host: &str, domains: impl Iterator<Item = &'d String>) -> Option<&'d String> {
    let is_in = |domain: &&String| {
        host.strip_suffix(domain.as_str()).is_some_and(|it| it.is_empty() || it.ends_with('.'))
    };
    domains.filter(is_in).max_by_key(|domain| domain.len())
}

/// The names of apps in each domain, as its zone has them.
fn names(
    state: &State,
    domains: &BTreeMap<String, Option<String>>,
) -> BTreeMap<String, Vec<String>> {
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for host in state.apps.values().flat_map(|app| [app.site_hosts(), app.bucket_hosts()].concat())
    {
        let Some(domain) = enclosing(&host, domains.keys()) else { continue };
        let name = host.strip_suffix(domain.as_str()).unwrap_or_default().trim_end_matches('.');
        let of_domain = names.entry(domain.clone()).or_default();
        let name = if name.is_empty() { "@" } else { name }.to_owned();
        if !of_domain.contains(&name) {
            of_domain.push(name);
        }
    }
    names
}

/// The zones that node `me` serves: the domain of each app, answered with the balancers that
/// are alive, and what the owners of domains say.
pub fn zones(me: NodeId, state: &State, members: &MembershipView) -> Zones {
    let is_alive = |node| node == me || members.state(node) == Some(MemberState::Alive);
    // An upgrade withdraws the node that it restarts, unless clients would have no other one.
    let withdrawn = withdrawn_node(state).filter(|node| {
        [Role::Lb, Role::Cdn].into_iter().filter(|role| state.owns(*node, *role)).all(|role| {
            owners(role, state).iter().any(|other| other.id != *node && is_alive(other.id))
        })
    });
    zones_with(me, state, |node| is_alive(node) && Some(node) != withdrawn)
}

/// The zones with only those load balancers and edges for which `is_listed` holds.
pub fn zones_with(me: NodeId, state: &State, is_listed: impl Fn(NodeId) -> bool) -> Zones {
    let alive = |node: &&NodeRecord| is_listed(node.id);
    let targets: Vec<LbTarget> =
        owners(Role::Lb, state).into_iter().filter(alive).flat_map(lb_targets).collect();
    let edges: Vec<LbTarget> =
        owners(Role::Cdn, state).into_iter().filter(alive).flat_map(lb_targets).collect();
    let my_dc = state.nodes.get(&me).map(|node| node.dc.clone()).unwrap_or_default();
    let mut zones = Vec::new();
    let domains = domains(state);
    let mut names = names(state, &domains);
    let bucket_hosts: Vec<String> = state.apps.values().flat_map(AppRecord::bucket_hosts).collect();
    for (domain, app) in domains {
        let servers = name_servers(&domain, state);
        if servers.is_empty() {
            continue;
        }
        let mut records = state.domains.get(&domain).cloned().unwrap_or_default();
        // The owner may have other plans for that name.
        let is_taken = records.iter().any(|record| record.name == Zone::EDGE_NAME)
            || bucket_hosts.contains(&format!("{}.{domain}", Zone::EDGE_NAME));
        let edges = if app.is_some() && !is_taken { edges.clone() } else { Vec::new() };
        records.extend(proofs(&domain, state));
        let names = names.remove(&domain).unwrap_or_default();
        let mut zone = Zone { names, records, edges, ..Zone::new(domain, servers) };
        // Secondaries compare serials; ours rises with the state.
        zone.serial = serial(state);
        zone.targets.clone_from(&targets);
        zone.weights.clone_from(&state.shares);
        rung_dns::inherit_records(&mut zone, &state.domains);
        zones.push(zone);
    }
    Zones {
        version: state.index,
        zones,
        locations: Locations { default: vec![my_dc], entries: near(state), geo: None },
        ..Zones::default()
    }
}

/// Which data center is the nearest to whom; the others come after it.
fn near(state: &State) -> Vec<(Prefix, Vec<String>)> {
    let of = |(dc, networks): (&String, &Vec<Prefix>)| {
        let order = rung_geo::failover_order(dc, &state.geo.locations);
        networks.iter().map(|network| (*network, order.clone())).collect::<Vec<_>>()
    };
    state.near.iter().flat_map(of).collect()
}

/// What an authority looks for that was asked for a certificate for all names in a domain.
fn proofs<'s>(zone: &'s str, state: &'s State) -> impl Iterator<Item = DnsRecord> + 's {
    state.proofs.values().filter_map(move |proof| {
        let domain = proof.domain.strip_prefix("*.")?;
        let below = domain.strip_suffix(zone)?;
        let name = match below.strip_suffix('.') {
            Some(below) => format!("{PROOF_NAME}.{below}"),
            None if below.is_empty() => PROOF_NAME.to_owned(),
            None => return None,
        };
        let data = format!("\"{}\"", proof.answer);
        Some(DnsRecord { name, kind: "TXT".to_owned(), ttl: PROOF_TTL, data })
    })
}

fn lb_targets(node: &NodeRecord) -> impl Iterator<Item = LbTarget> + '_ {
    node.advertised().into_iter().map(|address| LbTarget { address, dc: node.dc.clone() })
}

pub fn serial(state: &State) -> u32 {
    state.zone_serial()
}

#[cfg(test)]
mod tests;
