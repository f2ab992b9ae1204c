//! What the balancer of this node routes by, computed from the state and from what the
//! nodes say of themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rung_api::soft::{InstanceState, InstanceStatus, Shared};
use rung_bundle::Balance;
use rung_control_plane::State;
use rung_control_plane::decisions::rollout;
use rung_control_plane::queries::own_files;
use rung_control_plane::state::AppRecord;
use rung_lb::{
    AppRoute, HashKey, Networks, Place, Policy, RateLimit, Rollout, RoutingTable, Target,
    TargetState,
};
use rung_membership::MembershipView;
use rung_proto::{InstanceId, NodeId};

/// An instance, and the node that reports it.
type Reported<'a> = (&'a Shared, &'a InstanceStatus);

/// The routing table of a balancer on node `me`. `local` says where an instance
/// of this very node listens.
///
/// It is made of what the nodes say of their instances, not of the placements:
/// an owner that starts an instance again while no voter is alive is believed.
pub fn routing_table(
    me: NodeId,
    state: &State,
    members: &MembershipView,
    soft: &BTreeMap<NodeId, Shared>,
    local: impl Fn(InstanceId) -> Option<SocketAddr>,
) -> RoutingTable {
    let sites = state.apps.values().filter(|app| app.manifest().is_some_and(|it| it.has_site()));
    let apps = routes(sites, me, state, members, soft, local);
    RoutingTable { gone_hosts: state.gone_hosts.clone().into(), version: state.index, apps }
}

/// The routes to the `selected` apps.
pub fn routes<'a>(
    selected: impl Iterator<Item = &'a AppRecord>,
    me: NodeId,
    state: &State,
    members: &MembershipView,
    soft: &BTreeMap<NodeId, Shared>,
    local: impl Fn(InstanceId) -> Option<SocketAddr>,
) -> Vec<AppRoute> {
    let mut by_app: BTreeMap<&str, Vec<Reported<'_>>> = BTreeMap::new();
    for node in soft.values() {
        for status in &node.instances {
            by_app.entry(&status.app).or_default().push((node, status));
        }
    }
    let mut apps = Vec::new();
    for app in selected {
        let mut instances = by_app.remove(app.name.as_str()).unwrap_or_default();
        // While a site becomes private, its new instances get no public requests.
        let is_private = state.service(&app.name).is_some();
        instances.retain(|(_, status)| {
            is_private
                || app.releases.get(&status.release).is_none_or(|it| !it.manifest.is_private())
        });
        let targets_of = |process: Option<&str>, service: Option<&str>, port: u16| {
            let mut targets = Vec::new();
            for (told, status) in &instances {
                // During a rollout, a process can stand for different services.
                let own = app.service_in(status.release, process).map(|it| it.0);
                if status.process.as_deref() != process || service.is_some() && own != service {
                    continue;
                }
                let (node, id) = (&told.node, status.id.at_port(port));
                // What a node said before it started again is of instances that are gone.
                let up = *node == me
                    || members.members.get(node).is_some_and(|member| {
                        member.state.is_active() && member.incarnation == told.incarnation
                    });
                let Some(record) = state.nodes.get(node).filter(|_| up) else { continue };
                let place = match *node == me {
                    true => local(id).map(|address| Place::Local { address }),
                    false => Some(Place::Remote),
                };
                let found = place.and_then(|place| target(status, *node, &record.dc, place));
                targets.extend(found.map(|it| Target { id, ..it }));
            }
            targets
        };
        let mut targets = targets_of(None, None, 0);
        let instance_releases = instance_releases(&instances);
        let rollout = watched(app, &instance_releases, state);
        set_standby(&mut targets, |id| !rollout.incoming.contains(&id));
        set_warm(&mut targets, app.want(None), |node| state.is_away(node, app.web_home()));
        let manifest = app.manifest();
        let mut domains = manifest.map(|manifest| manifest.hosts()).unwrap_or_default();
        domains.extend(app.domains.iter().filter(|_| !is_private).cloned());
        let routing = manifest.and_then(|it| it.web.routing.clone()).unwrap_or_default();
        let has_cdn = manifest.is_some_and(|it| it.cdn.is_some());
        let mut main = AppRoute {
            idle_timeout: manifest.and_then(|manifest| manifest.web.idle_timeout()),
            buffer: manifest.and_then(|manifest| manifest.web.buffer_bytes),
            cached: has_cdn || has_static_files(app),
            has_cdn,
            compress: manifest.is_some_and(|it| it.web.compress == Some(true)),
            is_static_only: manifest.is_some_and(|it| !it.has_web()),
            https_only: manifest.is_some_and(|manifest| manifest.web.https_only),
            shared_static: app.shared_static().map(|(path, _)| path),
            paths: routing.paths,
            policy: policy(routing.balance),
            max_in_flight: routing.in_flight.map(|most| most as usize),
            has_queue: manifest.is_some_and(|it| it.web.request_queue != Some(false)),
            awaits_successor: own_files::is_being_replaced(app, state),
            blocked: blocked(app),
            connections_per_ip: routing.connections_per_ip,
            trusted_proxies: trusted_proxies(app),
            maintenance: app.maintenance,
            h2c_instances: h2c_instances(app, &instances),
            // During the first deploy, no release is current yet.
            release: app.current.or(app.releases.keys().next_back().copied()).unwrap_or(0),
            instance_releases,
            rollout,
            sticky: routing.sticky,
            rate: routing.rate.map(|rate| RateLimit {
                per_second: f64::from(rate.requests) / f64::from(rate.per_s),
                burst: rate.requests,
            }),
            ..AppRoute::new(app.name.clone(), domains, targets)
        };
        for project in manifest.iter().flat_map(|it| &it.project) {
            for (domain, (service, port)) in &project.routes {
                let targets = targets_of(project.process_of(service), Some(service), *port);
                apps.push(split_off(&mut main, domain, &format!("{service}:{port}"), targets));
            }
        }
        apps.push(main);
    }
    apps
}

/// Moves a domain of a Compose project to a route of its own, with the same protections.
fn split_off(main: &mut AppRoute, domain: &str, port: &str, targets: Vec<Target>) -> AppRoute {
    let is_moved = |host: &mut String| host == domain || host.strip_prefix("www.") == Some(domain);
    let domains = main.domains.extract_if(.., is_moved).collect();
    AppRoute {
        https_only: main.https_only,
        has_queue: main.has_queue,
        has_cdn: main.has_cdn,
        idle_timeout: main.idle_timeout,
        blocked: main.blocked.clone(),
        trusted_proxies: main.trusted_proxies.clone(),
        connections_per_ip: main.connections_per_ip,
        rate: main.rate,
        maintenance: main.maintenance,
        ..AppRoute::new(format!("{}/{port}", main.name), domains, targets)
    }
}

/// The routes to the buckets that are public in some way. They all lead to `s3`, the S3 server of
/// node `me`.
pub fn bucket_routes(me: NodeId, state: &State, s3: Option<SocketAddr>) -> Vec<AppRoute> {
    let dc = state.nodes.get(&me).map_or("", |node| node.dc.as_str());
    let route = |app: &AppRecord| {
        let (hosts, manifest) = (app.bucket_hosts(), app.manifest()?);
        let server = s3.map(|address| Target::s3_server(me, dc, address));
        (!hosts.is_empty() || app.shared_static().is_some()).then(|| AppRoute {
            cached: manifest.cdn.is_some(),
            has_cdn: manifest.cdn.is_some(),
            https_only: manifest.web.https_only,
            trusted_proxies: trusted_proxies(app),
            blocked: blocked(app),
            connections_per_ip: manifest.web.routing.as_ref().and_then(|it| it.connections_per_ip),
            ..AppRoute::bucket(&app.name, hosts, server)
        })
    };
    state.apps.values().filter_map(route).collect()
}

/// It has no instances unless a rollout is being watched.
fn watched(app: &AppRecord, releases: &BTreeMap<InstanceId, u32>, state: &State) -> Rollout {
    let Some((operation, watch)) = rollout::standby(app, state) else { return Rollout::default() };
    let incoming = releases.iter().filter(|(id, release)| match watch.previous_env {
        Some(_) => state.instances.get(id).is_some_and(|it| watch.is_new(it)),
        None => Some(**release) != app.current,
    });
    Rollout { id: operation.0 as u32, incoming: incoming.map(|(id, _)| *id).collect() }
}

/// Each ready instance of the new release replaces one old instance in its data center.
fn set_standby(targets: &mut [Target], is_old: impl Fn(InstanceId) -> bool) {
    let ready = targets.iter_mut().filter(|target| target.state == TargetState::Ready);
    let (mut old, new): (Vec<_>, Vec<_>) = ready.partition(|target| is_old(target.id));
    for new in new {
        if let Some(index) = old.iter().position(|old| old.dc == new.dc) {
            old.remove(index).state = TargetState::Standby;
        }
    }
}

/// While an instance at the app's home is ready, the distant ones are only kept warm. A former
/// home, which still has several, serves until the new one has all `wanted` instances.
fn set_warm(targets: &mut [Target], wanted: u32, is_away: impl Fn(NodeId) -> bool) {
    let ready = || targets.iter().filter(|it| it.state == TargetState::Ready);
    let at_home = ready().filter(|it| !is_away(it.node)).count();
    let is_needed = |target: &Target| {
        at_home == 0
            || at_home < wanted as usize && ready().filter(|it| it.dc == target.dc).count() > 1
    };
    let is_warm =
        |it: &Target| it.state != TargetState::Draining && is_away(it.node) && !is_needed(it);
    for index in Vec::from_iter((0..targets.len()).filter(|index| is_warm(&targets[*index]))) {
        targets[index].state = TargetState::Warm;
    }
}

fn blocked(app: &AppRecord) -> Networks {
    Networks::new(&Vec::from_iter(app.blocked.iter().copied()))
}

fn trusted_proxies(app: &AppRecord) -> Networks {
    let proxy = app.manifest().and_then(|manifest| manifest.web.proxy.as_ref());
    proxy.map(|proxy| Networks::new(&proxy.trusted_proxies)).unwrap_or_default()
}

fn instance_releases(instances: &[Reported<'_>]) -> BTreeMap<InstanceId, u32> {
    let web = instances.iter().filter(|(_, status)| status.process.is_none());
    web.map(|(_, status)| (status.id, status.release)).collect()
}

/// An instance speaks the protocol of its own release, which need not be the current one.
fn h2c_instances(app: &AppRecord, instances: &[Reported<'_>]) -> BTreeSet<InstanceId> {
    let is_h2c = |status: &&InstanceStatus| {
        app.releases.get(&status.release).is_some_and(|it| it.manifest.web.is_h2c())
    };
    instances.iter().map(|(_, status)| *status).filter(is_h2c).map(|status| status.id).collect()
}

/// A release that is being rolled out counts too, because its pages already name its files.
fn has_static_files(app: &AppRecord) -> bool {
    let incoming = app.targets.values().filter_map(|number| app.releases.get(number));
    incoming.map(|release| &release.manifest).chain(app.manifest()).any(|it| it.files.is_some())
}

fn policy(balance: Option<Balance>) -> Policy {
    match balance {
        None => Policy::PowerOfTwo,
        Some(Balance::RoundRobin) => Policy::RoundRobin,
        Some(Balance::LeastConnections) => Policy::LeastConnections,
        Some(Balance::Client) => Policy::ConsistentHash(HashKey::ClientAddress),
    }
}

fn target(status: &InstanceStatus, node: NodeId, dc: &str, place: Place) -> Option<Target> {
    let state = match status.state {
        InstanceState::Healthy => TargetState::Ready,
        InstanceState::Draining => TargetState::Draining,
        InstanceState::Starting | InstanceState::Failed | InstanceState::Stopped => return None,
    };
    Some(Target { id: status.id, node, dc: dc.to_owned(), place, state, since_ms: status.since_ms })
}

#[cfg(test)]
mod tests;
