use std::net::{IpAddr, Ipv4Addr};

use rung_api::soft::NodeSoftState;
use rung_control_plane::state::{AppRecord, NodeRecord, ReleaseRecord};
use rung_membership::{Member, MemberState, Text};
use rung_proto::{Digest, Incarnation};

use super::*;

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

fn told(node: u64, incarnation: u64, instances: &[(u64, InstanceState)]) -> NodeSoftState {
    let status = |(id, state): &(u64, InstanceState)| InstanceStatus {
        since_ms: 5,
        ..InstanceStatus::new(InstanceId(*id), "photos", 1, *state)
    };
    NodeSoftState {
        instances: instances.iter().map(status).collect(),
        applied_index: 7,
        ..NodeSoftState::new(NodeId(node), Incarnation(incarnation))
    }
}

fn soft(list: Vec<NodeSoftState>) -> BTreeMap<NodeId, Shared> {
    list.into_iter().map(|told| (told.node, told.into())).collect()
}

/// The instances that are routed to; those of this node listen on their id.
fn routed(members: &MembershipView, told: Vec<NodeSoftState>) -> Vec<(u64, TargetState)> {
    let local = |id: InstanceId| Some(SocketAddr::from(([127, 0, 0, 1], id.0 as u16)));
    let table = routing_table(ME, &state(), members, &soft(told), local);
    table.apps[0].instances.iter().map(|target| (target.id.0, target.state)).collect()
}

use InstanceState::{Draining, Failed, Healthy, Starting, Stopped};
use MemberState::{Alive, Down, Left, Suspect};

#[test]
fn an_app_is_found_by_its_domain_with_and_without_www() {
    let table = routing_table(ME, &state(), &members(&[]), &soft(Vec::new()), |_| None);
    assert_eq!((table.version, table.apps.len()), (7, 1));
    assert_eq!(table.apps[0].domains, ["photos.test", "www.photos.test"]);
    assert_eq!(table.apps[0].instances, []);
}

#[test]
fn only_instances_that_serve_are_routed_to_and_draining_ones_are_marked() {
    let all = [(1, Starting), (2, Healthy), (3, Draining), (4, Failed), (5, Stopped)];
    let ready = [(2, TargetState::Ready), (3, TargetState::Draining)];
    assert_eq!(routed(&members(&[(2, 1, Alive)]), vec![told(2, 1, &all)]), ready);
}

#[test]
fn nodes_that_are_down_gone_or_unknown_get_nothing_and_suspects_still_do() {
    let told = |node| vec![told(node, 1, &[(9, Healthy)])];
    for (state, wanted) in [(Alive, 1), (Suspect, 1), (Down, 0), (Left, 0)] {
        assert_eq!(routed(&members(&[(2, 1, state)]), told(2)).len(), wanted, "{state:?}");
    }
    assert_eq!(routed(&members(&[]), told(2)), []);
    // A member that the cluster does not know, or does not know any more.
    assert_eq!(routed(&members(&[(4, 1, Alive)]), told(4)), []);
}

#[test]
fn what_a_node_said_before_it_started_again_is_not_routed_by() {
    let before = || vec![told(2, 1, &[(9, Healthy)])];
    assert_eq!(routed(&members(&[(2, 1, Alive)]), before()).len(), 1);
    assert_eq!(routed(&members(&[(2, 2, Alive)]), before()), []);
    let after = vec![told(2, 2, &[(9, Healthy)])];
    assert_eq!(routed(&members(&[(2, 2, Alive)]), after).len(), 1);
}

#[test]
fn instances_of_this_node_are_reached_directly_whatever_membership_says() {
    let told = soft(vec![told(1, 3, &[(8, Healthy), (9, Healthy)]), told(3, 1, &[(7, Healthy)])]);
    let address = SocketAddr::from(([127, 0, 0, 1], 20_008));
    // Instance 9 takes no requests any more, which its node has not said yet.
    let local = |id: InstanceId| (id.0 == 8).then_some(address);
    let table = routing_table(ME, &state(), &members(&[(3, 1, Alive)]), &told, local);
    let target = |id, node, dc: &str, place| Target {
        id: InstanceId(id),
        node: NodeId(node),
        dc: dc.to_owned(),
        place,
        state: TargetState::Ready,
        since_ms: 5,
    };
    let wanted =
        [target(8, 1, "east", Place::Local { address }), target(7, 3, "west", Place::Remote)];
    assert_eq!(table.apps[0].instances, wanted);
}

#[test]
fn a_bucket_is_routed_to_the_local_s3_server_also_without_web_processes() {
    let s3 = SocketAddr::from(([127, 0, 0, 1], 9900));
    let mut state = state();
    assert_eq!(bucket_routes(ME, &state, Some(s3)), []);
    let manifest = "name = 'photos'\n[worker.w]\ncommand = 'x'\n[files]\ndomain = 'files.test'";
    let app = state.apps.get_mut("photos").unwrap();
    app.current = None;
    app.releases.get_mut(&1).unwrap().manifest = rung_bundle::parse_manifest(manifest).unwrap();
    let hosts = vec!["files.test".to_owned(), "photos.files.test".to_owned()];
    let expected = AppRoute::bucket("photos", hosts, Some(Target::s3_server(ME, "east", s3)));
    assert_eq!(bucket_routes(ME, &state, Some(s3)), [expected]);
}

#[test]
fn each_new_instance_puts_one_old_instance_of_its_data_center_on_standby() {
    let ready = |(id, dc): (u64, &str)| {
        let status = InstanceStatus::new(InstanceId(id), "photos", 1, InstanceState::Healthy);
        target(&status, ME, dc, Place::Remote).unwrap()
    };
    let mut targets = [(1, "west"), (2, "east"), (3, "east"), (10, "east")].map(ready);
    set_standby(&mut targets, |id| id.0 < 10);
    assert_eq!(targets.map(|it| it.state == TargetState::Standby), [false, true, false, false]);
}

#[test]
fn a_former_home_serves_until_the_new_one_has_all_its_instances() {
    let mut state = state();
    state.scheduling.regions.distant.insert(("east".into(), "west".into()));
    state.apps.get_mut("photos").unwrap().home = Some("east".into());
    let members = members(&[(2, 1, Alive), (3, 1, Alive)]);
    for (at_home, distant, serving) in [(0, 1, 1), (1, 1, 1), (1, 2, 3), (2, 2, 2)] {
        let east = told(2, 1, &[(1, Healthy), (2, Healthy)][..at_home]);
        let west = told(3, 1, &[(3, Healthy), (4, Healthy)][..distant]);
        let table = routing_table(ME, &state, &members, &soft(vec![east, west]), |_| None);
        let ready = table.apps[0].instances.iter().filter(|it| it.state == TargetState::Ready);
        assert_eq!(ready.count(), serving, "{at_home} at home and {distant} distant");
    }
}
