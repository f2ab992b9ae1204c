use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rung_control_plane::state::{AppRecord, NodeRecord, PublicAddress, ReleaseRecord};
use rung_membership::{Member, Text};
use rung_proto::{Digest, Epoch, Incarnation};

use super::*;

use MemberState::{Alive, Suspect};

const ME: NodeId = NodeId(1);

fn record(number: u8, dc: &str) -> NodeRecord {
    let public = IpAddr::V4(Ipv4Addr::new(192, 0, 2, number));
    NodeRecord {
        id: NodeId(number.into()),
        name: format!("n{number}"),
        dc: dc.to_owned(),
        mesh: SocketAddr::new(public, 7400),
        admin: SocketAddr::new(public, 7401),
        public,
        addresses: Vec::new(),
        pins: BTreeMap::new(),
        cordoned: false,
        draining: false,
        incarnation: Incarnation(1),
        version: "0.1.0".to_owned(),
        joined: number.into(),
    }
}

/// The nodes n1 and n2 in `east`, n3 in `west`, and the app `photos`.
fn state() -> State {
    let manifest = "name = \"photos\"\ndomain = \"photos.test\"\n[web]\ncommand = \"./run\"\n";
    let manifest = rung_bundle::parse_manifest(manifest).unwrap();
    let release = ReleaseRecord::new(Digest([1; 32]), 1, manifest, 1);
    let app = AppRecord {
        name: "photos".to_owned(),
        releases: BTreeMap::from([(1, release)]),
        current: Some(1),
        web: 2,
        last_release: 1,
        ..AppRecord::default()
    };
    let nodes = [record(1, "east"), record(2, "east"), record(3, "west")];
    let mut state = State { index: 7, ..State::default() };
    state.nodes = nodes.into_iter().map(|node| (node.id, node)).collect();
    state.apps.insert(app.name.clone(), app);
    state
}

fn owners(state: &mut State, role: Role, nodes: &[u64]) {
    let owners = nodes.iter().map(|node| (NodeId(*node), Epoch(1))).collect();
    state.roles.entry(role).or_default().owners = owners;
}

/// Who is a member, with its incarnation and how it seems.
fn members(list: &[(u64, u64, MemberState)]) -> MembershipView {
    let member = |(node, incarnation, state): &(u64, u64, MemberState)| Member {
        node: NodeId(*node),
        incarnation: Incarnation(*incarnation),
        address: "192.0.2.1:7400".parse().unwrap(),
        dc: Text::new("east").unwrap(),
        name: Text::new("n").unwrap(),
        state: *state,
        since_ms: 0,
    };
    let members = list.iter().map(|entry| (NodeId(entry.0), member(entry))).collect();
    MembershipView { version: 1, local: ME, members, health: 0, superseded_by: None }
}

#[test]
fn a_zone_lists_its_name_servers_and_the_balancers_that_are_alive() {
    let mut state = state();
    owners(&mut state, Role::Dns, &[1, 3]);
    owners(&mut state, Role::Lb, &[1, 2, 3]);
    // This node answers for itself although membership does not list it.
    let zones = zones(ME, &state, &members(&[(2, 1, Suspect), (3, 1, Alive)]));
    let [zone] = zones.zones.as_slice() else { panic!("{zones:?}") };
    assert_eq!((zones.version, zone.serial, zone.apex.as_str()), (7, 7, "photos.test"));
    let servers: Vec<_> = zone.name_servers.iter().map(|server| server.name.as_str()).collect();
    assert_eq!(servers, ["ns1.photos.test", "ns2.photos.test"]);
    assert_eq!(zone.name_servers[1].addresses, [state.nodes[&NodeId(3)].public]);
    let target = |node: u64| LbTarget {
        address: state.nodes[&NodeId(node)].public,
        dc: state.nodes[&NodeId(node)].dc.clone(),
    };
    assert_eq!(zone.targets, [target(1), target(3)]);
    assert_eq!(zones.locations.default, ["east"]);
}

#[test]
fn a_node_is_listed_with_its_advertised_address_of_each_ip_version() {
    let mut state = state();
    for role in [Role::Dns, Role::Lb, Role::Cdn] {
        owners(&mut state, role, &[1]);
    }
    let node = state.nodes.get_mut(&ME).unwrap();
    let both = [node.public, "2001:db8::1".parse().unwrap()];
    let translated = PublicAddress { advertised: both[0], local: "10.0.0.1".parse().unwrap() };
    node.addresses = vec![translated, PublicAddress::direct(both[1])];
    let zone = zones(ME, &state, &members(&[])).zones.remove(0);
    assert_eq!(zone.name_servers[0].addresses, both);
    assert_eq!(zone.targets.iter().map(|it| it.address).collect::<Vec<_>>(), both);
    let edges: Vec<_> = zone.edges.iter().map(|it| it.address.to_string()).collect();
    assert_eq!(edges, ["192.0.2.1", "2001:db8::1"]);
}

#[test]
fn a_balancer_that_does_not_listen_is_omitted_unless_none_does() {
    let mut state = state();
    owners(&mut state, Role::Dns, &[1]);
    owners(&mut state, Role::Lb, &[1, 2]);
    owners(&mut state, Role::Cdn, &[1, 2]);
    let listed = |role: Role, closed: &[NodeId]| {
        let mut zones = zones(ME, &state, &members(&[(2, 1, Alive)]));
        crate::starting::omit(&mut zones, &closed.iter().map(|it| (role, *it)).collect(), &state);
        [&zones.zones[0].targets, &zones.zones[0].edges]
            .map(|all| Vec::from_iter(all.iter().map(|it| it.address.to_string())).join(" "))
    };
    let (first, both) = ("192.0.2.1", "192.0.2.1 192.0.2.2");
    assert_eq!(listed(Role::Lb, &[NodeId(2)]), [first, both]);
    assert_eq!(listed(Role::Cdn, &[NodeId(2)]), [both, first]);
    assert_eq!(listed(Role::Lb, &[ME, NodeId(2)]), [both, both]);
}

#[test]
fn without_a_name_server_or_a_release_there_is_no_zone() {
    let mut state = state();
    assert_eq!(zones(ME, &state, &members(&[])).zones, []);
    owners(&mut state, Role::Dns, &[1]);
    assert_eq!(zones(ME, &state, &members(&[])).zones.len(), 1);
    let app = state.apps.get_mut("photos").unwrap();
    app.releases.clear();
    app.current = None;
    assert_eq!(zones(ME, &state, &members(&[])).zones, []);
}

#[test]
fn a_serial_is_never_zero() {
    let mut state = state();
    owners(&mut state, Role::Dns, &[1]);
    for (index, serial) in [(0, 1), (u64::from(u32::MAX), 1), (u64::from(u32::MAX) + 5, 5)] {
        state.index = index;
        assert_eq!(zones(ME, &state, &members(&[])).zones[0].serial, serial);
    }
}

#[test]
fn new_clients_are_shared_out_as_the_cluster_agreed() {
    let mut state = state();
    owners(&mut state, Role::Dns, &[1]);
    state.shares = BTreeMap::from([("east".to_owned(), 70), ("west".to_owned(), 30)]);
    assert_eq!(zones(ME, &state, &members(&[])).zones[0].weights, state.shares);
}

#[test]
fn what_owners_say_is_served_also_for_domains_without_an_app() {
    let mut state = state();
    owners(&mut state, Role::Dns, &[1]);
    owners(&mut state, Role::Lb, &[1]);
    owners(&mut state, Role::Cdn, &[1, 2]);
    let mx = |name: &str| DnsRecord {
        name: name.to_owned(),
        kind: "MX".to_owned(),
        ttl: 60,
        data: "10 mail.example.".to_owned(),
    };
    state.domains.insert("photos.test".to_owned(), vec![mx("@")]);
    state.domains.insert("family.test".to_owned(), vec![mx("@")]);
    let served = zones(ME, &state, &members(&[])).zones;
    let [family, photos] = &served[..] else { panic!("{served:?}") };
    assert_eq!((family.names.len(), &family.records[..]), (0, &[mx("@")][..]));
    assert_eq!(photos.names, ["@", "www"]);
    // The edge that is alive has a name of its own.
    let kinds: Vec<_> = photos.records.iter().map(|r| (r.name.as_str(), r.data.as_str())).collect();
    assert_eq!(kinds, [("@", "10 mail.example.")]);
    assert_eq!(photos.edges, [LbTarget { address: [192, 0, 2, 1].into(), dc: "east".into() }]);
    state.domains.insert("photos.test".to_owned(), vec![mx("cdn")]);
    assert_eq!(zones(ME, &state, &members(&[])).zones[1].records, [mx("cdn")]);
    assert_eq!(zones(ME, &state, &members(&[])).zones[1].edges, []);
}

#[test]
fn the_other_names_of_an_app_are_in_its_domain_or_in_one_of_their_own() {
    let mut state = state();
    owners(&mut state, Role::Dns, &[1]);
    let app = state.apps.get_mut("photos").unwrap();
    let aliases = ["*.photos.test", "shop.photos.test", "other.test", "*.far.test"];
    app.releases.get_mut(&1).unwrap().manifest.aliases =
        aliases.iter().map(|alias| alias.to_string()).collect();
    let zones = zones(ME, &state, &members(&[])).zones;
    let names: Vec<(&str, String)> =
        zones.iter().map(|zone| (zone.apex.as_str(), zone.names.join(" "))).collect();
    let expected =
        [("far.test", "*"), ("other.test", "@ www"), ("photos.test", "@ www * shop www.shop")];
    assert_eq!(names, expected.map(|(apex, names)| (apex, names.to_owned())));
}

#[test]
fn the_hosts_of_a_bucket_are_in_the_apps_domain_or_in_one_of_their_own() {
    let mut state = state();
    owners(&mut state, Role::Dns, &[1]);
    owners(&mut state, Role::Cdn, &[1]);
    let mut served = |domain: &str| {
        let text =
            format!("name = 'photos'\n[worker.w]\ncommand = 'x'\n[files]\ndomain = '{domain}'");
        let release = state.apps.get_mut("photos").unwrap().releases.get_mut(&1).unwrap();
        release.manifest.bucket = rung_bundle::parse_manifest(&text).unwrap().bucket;
        let zones = zones(ME, &state, &members(&[])).zones;
        let line = |zone: &Zone| {
            format!("{}: {}; {} edges", zone.apex, zone.names.join(" "), zone.edges.len())
        };
        zones.iter().map(line).collect::<Vec<_>>()
    };
    assert_eq!(served("files.photos.test"), ["photos.test: @ www files photos.files; 1 edges"]);
    assert_eq!(served("cdn.photos.test"), ["photos.test: @ www cdn photos.cdn; 0 edges"]);
    let own_zone = ["photos.test: @ www; 1 edges", "store.test: photos @; 1 edges"];
    assert_eq!(served("store.test"), own_zone);
}
