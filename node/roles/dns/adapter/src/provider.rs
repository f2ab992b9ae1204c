//! The part of `ctl dns check` for a domain that stays at its DNS provider.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::future::join_all;
use rung_api::{DnsRecord, Finding, Severity};
use rung_control_plane::state::NodeRecord;
use rung_control_plane::{State, View};
use rung_dns::{Zone, absolute, published_addresses};
use rung_host::{Host, finding};
use rung_proto::{Failure, NodeId, Role};

use crate::checks::{self, RESOLVER_TIMEOUT};
use crate::requests;

const TTL: u32 = 300;
const MAX_LOOKUPS: usize = 32;
const CHECK: &str = "provider";

/// The records to create, with full names. They name the floating addresses if there are any, and
/// otherwise the nodes to which the role `lb` returns.
pub fn records(host: &Host, domain: &str) -> Result<Vec<DnsRecord>, Failure> {
    let (state, view) = (host.control.state(), host.view());
    let role = state.role(Role::Lb);
    let balancers = role.homes.iter().chain(role.owners.keys());
    let mut addresses: BTreeSet<IpAddr> =
        balancers.flat_map(|node| floating(*node, &view)).copied().collect();
    if addresses.is_empty() {
        let homes =
            if role.homes.is_empty() { role.owners.into_keys().collect() } else { role.homes };
        let nodes = homes.iter().filter_map(|node| state.nodes.get(node));
        addresses.extend(nodes.flat_map(NodeRecord::advertised));
    }
    let mut records = Vec::new();
    for (name, _) in names(host, domain)? {
        records.extend(addresses.iter().map(|address| DnsRecord {
            name: name.clone(),
            kind: if address.is_ipv4() { "A" } else { "AAAA" }.to_owned(),
            ttl: TTL,
            data: address.to_string(),
        }));
    }
    Ok(records)
}

/// Looks up the domain's names, and reports the addresses that lead to no load balancer.
pub async fn findings(
    host: &Host,
    domain: &str,
    resolver: Option<&str>,
) -> Result<Vec<Finding>, Failure> {
    let names = names(host, domain)?;
    let mut findings = Vec::new();
    let Some(resolvers) = checks::resolvers(domain, resolver).await? else { return Ok(findings) };
    let mut lookups = Vec::new();
    for (name, _) in names.iter().take(MAX_LOOKUPS) {
        lookups.push(published_addresses(&resolvers, name, RESOLVER_TIMEOUT));
    }
    let results = join_all(lookups).await;
    let (state, view) = (host.control.state(), host.view());
    for ((name, role), result) in names.iter().zip(results) {
        match result {
            Ok(addresses) if addresses.is_empty() => {
                let next = "create its records, if visitors use this name";
                findings.push(finding(
                    Severity::Warning,
                    CHECK,
                    format!("{name} has no address"),
                    next,
                ));
            }
            Ok(addresses) => {
                let check = |address| check_address(name, *role, address, &state, &view);
                findings.extend(addresses.into_iter().filter_map(check));
            }
            Err(error) => {
                let message = format!("{name} could not be looked up: {error}");
                findings.push(finding(Severity::Warning, CHECK, message, "try --resolver ADDRESS"));
            }
        }
    }
    if names.len() > MAX_LOOKUPS {
        let message = format!("only the first {MAX_LOOKUPS} names were looked up");
        findings.push(finding(Severity::Warning, CHECK, message, "check the others with dig"));
    }
    Ok(findings)
}

fn check_address(
    name: &str,
    role: Role,
    address: IpAddr,
    state: &State,
    view: &View,
) -> Option<Finding> {
    let mut nodes = Vec::new();
    for node in state.nodes.values() {
        if node.advertised().contains(&address) || floating(node.id, view).contains(&address) {
            let serves = |role| state.owns(node.id, role) && view.serves(node.id, role);
            if view.is_up(node.id) && (serves(Role::Lb) || serves(role)) {
                return None;
            }
            nodes.push(node.name.as_str());
        }
    }
    if nodes.is_empty() {
        let message = format!("{name} points to {address}, which belongs to no node");
        let next = "change the record, unless that is your cloud load balancer or CDN";
        return Some(finding(Severity::Warning, CHECK, message, next));
    }
    let message =
        format!("{name} points to {address}, but no load balancer runs on {}", nodes.join(" or "));
    let next = "start or uncordon the node, run `ctl role add NODE lb`, or change the record";
    Some(finding(Severity::Problem, CHECK, message, next))
}

fn floating(node: NodeId, view: &View) -> &[IpAddr] {
    view.soft.get(&node).map(|soft| soft.floating.as_slice()).unwrap_or_default()
}

/// The host names in and below a domain, each with the role that Rung's name servers return for it.
fn names(host: &Host, domain: &str) -> Result<Vec<(String, Role)>, Failure> {
    let state = host.control.state();
    let (domain, _) = requests::place(&state, domain)?;
    let (suffix, mut names) = (format!(".{domain}"), Vec::new());
    for zone in checks::served(host, &state) {
        if zone.apex == domain || zone.apex.ends_with(&suffix) {
            names.extend(zone.names.iter().map(|name| (absolute(name, &zone.apex), Role::Lb)));
            if !zone.edges.is_empty() {
                names.push((absolute(Zone::EDGE_NAME, &zone.apex), Role::Cdn));
            }
        }
    }
    Ok(names)
}
