//! The numbers of name servers while the role moves, and what plans report for the registrar.

use rung_api::{Change, OperationState};
use rung_proto::Role;

use super::operations::deploy;
use super::*;
use crate::state::PublicAddress;
use crate::state::name_servers::{self, RegistrarChange};

/// Five nodes in one data center, with an app. n1 and one other node are name servers.
fn site(format: u32, seed: u64) -> World {
    let mut world = World::launch_in(format, seed, &["east"; 5]);
    let (change, prepared) = deploy("notes", 1, 2);
    world.begin(&change, prepared).unwrap();
    world.settle();
    world
}

fn numbers(world: &World) -> Vec<(u32, String)> {
    let numbered = name_servers::numbered(world.state());
    numbered.into_iter().map(|(number, node)| (number, node.name.clone())).collect()
}

fn without_role(world: &World) -> String {
    let state = world.state();
    state.nodes.values().find(|node| !state.owns(node.id, Role::Dns)).unwrap().name.clone()
}

/// Runs a change, and checks that its plan states exactly what the registrar needs afterwards.
fn run(world: &mut World, change: &Change) -> Vec<RegistrarChange> {
    let before = name_servers::glue(world.state());
    let id = world.begin(change, Prepared::default()).unwrap();
    world.settle();
    let operation = world.operation(id);
    assert_eq!(operation.state, OperationState::Done, "{change:?}");
    let changes = name_servers::difference(&before, &name_servers::glue(world.state()));
    let reminder = operation.steps.iter().find_map(|step| {
        step.name.strip_prefix("reminder: at the registrar of each delegated domain, ")
    });
    let expected: Vec<String> = changes.iter().map(ToString::to_string).collect();
    assert_eq!(reminder.unwrap_or_default(), expected.join("; "), "{change:?}");
    changes
}

fn move_to(node: &str, from: &str) -> Change {
    Change::Move { role: Role::Dns, node: node.to_owned(), from: Some(from.to_owned()) }
}

#[test]
fn the_target_of_a_move_inherits_the_number_and_the_other_server_keeps_its_own() {
    for seed in 0..seeds(5) {
        let mut world = site(FORMAT, seed);
        assert_eq!(name_servers::unconfirmed(world.state()), []);
        // A move pins its target: first no name server is pinned, then the source, the other
        // one, and both.
        for index in [0, 0, 1, 0] {
            let (mut expected, to) = (numbers(&world), without_role(&world));
            let changes = run(&mut world, &move_to(&to, &expected[index].1));
            expected[index].1 = to;
            assert_eq!(numbers(&world), expected);
            assert!(matches!(changes[..], [RegistrarChange::Update { .. }]), "{changes:?}");
            assert_eq!(name_servers::unconfirmed(world.state()), changes);
            run(&mut world, &Change::ConfirmNameServers);
            assert_eq!(name_servers::unconfirmed(world.state()), []);
        }
        assert_eq!(world.plan(&Change::ConfirmNameServers, Prepared::default()), Ok(None));
    }
}

#[test]
fn every_plan_that_changes_the_name_servers_states_the_change() {
    let role = Role::Dns;
    for seed in 0..seeds(5) {
        let mut world = site(FORMAT, seed);
        let node = without_role(&world);
        let added = run(&mut world, &Change::AddRole { node, role });
        assert!(matches!(added[..], [RegistrarChange::Add { number: 3, .. }]), "{added:?}");
        let third = numbers(&world).remove(2);
        let removed = run(&mut world, &Change::ScaleRole { role, count: 2 });
        assert!(matches!(removed[..], [RegistrarChange::Remove { .. }]), "{removed:?}");
        assert_eq!(numbers(&world)[1], third, "a gap in the numbers renames no server");
        assert_eq!(name_servers::unconfirmed(world.state()), removed);
        assert_eq!(run(&mut world, &Change::ScaleRole { role, count: 3 }).len(), 1);
        let node = numbers(&world).remove(0).1;
        assert_eq!(run(&mut world, &Change::RemoveRole { node, role }).len(), 1);
        let node = numbers(&world).remove(1).1;
        assert_eq!(
            run(&mut world, &Change::RemoveNode { node, consent: Default::default() }).len(),
            1
        );
        let node = without_role(&world);
        assert_eq!(run(&mut world, &Change::Drain { node }), []);
    }
}

#[test]
fn the_replacement_of_a_failed_server_inherits_its_number() {
    let mut world = site(FORMAT, 1);
    let before = numbers(&world);
    world.die(NodeId(1));
    world.settle();
    let after = numbers(&world);
    assert_eq!((after[0].0, &after[1]), (1, &before[1]));
    assert_ne!(after[0].1, "n1");
    let changes = name_servers::unconfirmed(world.state());
    let [change] = &changes[..] else { panic!("{changes:?}") };
    assert!(change.to_string().starts_with("change the glue of ns1 from 127.0.0.11 to 127.0.0.1"));
}

#[test]
fn public_roles_return_home_with_their_names() {
    for order in [[1, 2], [2, 1]] {
        let mut world = site(FORMAT, 1);
        run(&mut world, &Change::ScaleRole { role: Role::Cdn, count: 2 });
        let owners = |world: &World| [Role::Dns, Role::Lb, Role::Cdn].map(|it| world.owners(it));
        let before = (owners(&world), numbers(&world));
        world.commit(Command::SetCordoned { node: NodeId(1), on: true }, None).unwrap();
        order.into_iter().for_each(|node| world.die(NodeId(node)));
        world.settle();
        assert!(owners(&world).iter().all(|it| it.len() == 2 && it[0] > 2));
        for node in order {
            world.return_to_life(NodeId(node));
            world.settle();
        }
        assert_eq!((owners(&world), numbers(&world)), before);
        assert_eq!(name_servers::unconfirmed(world.state()), []);
    }
}

#[test]
fn public_roles_return_after_a_drain_unless_an_operator_keeps_the_stand_ins() {
    for keeps_stand_ins in [false, true] {
        let mut world = site(FORMAT, 1);
        let placed = |world: &World| (world.owners(Role::Lb), numbers(world));
        let mut expected = placed(&world);
        run(&mut world, &Change::Drain { node: "n1".to_owned() });
        let steps = &world.state().operations.values().next_back().unwrap().steps;
        assert!(steps.iter().any(|it| it.name.contains("n1 stops serving on 127.0.0.11")));
        assert_ne!(placed(&world), expected);
        if keeps_stand_ins {
            expected = placed(&world);
            run(&mut world, &Change::ConfirmNameServers);
            let node = format!("n{}", expected.0[1]);
            run(&mut world, &Change::AddRole { node, role: Role::Lb });
        }
        run(&mut world, &Change::Cordon { node: "n1".to_owned(), on: false });
        assert_eq!(placed(&world), expected);
        assert_eq!(name_servers::unconfirmed(world.state()), []);
    }
}

#[test]
fn a_stand_in_that_an_operator_has_chosen_stays() {
    let mut world = site(FORMAT, 1);
    world.die(NodeId(1));
    world.settle();
    let before = [Role::Dns, Role::Lb].map(|role| world.owners(role));
    run(&mut world, &Change::ConfirmNameServers);
    run(&mut world, &Change::AddRole { node: format!("n{}", before[1][1]), role: Role::Lb });
    world.return_to_life(NodeId(1));
    world.settle();
    assert_eq!([Role::Dns, Role::Lb].map(|role| world.owners(role)), before);
}

#[test]
fn an_upgrade_keeps_the_names_that_the_cluster_had() {
    let mut world = site(10, 1);
    let to = without_role(&world);
    // Before the upgrade, numbers are positions, and the plan reports the renaming too.
    run(&mut world, &move_to(&to, "n1"));
    let before = numbers(&world);
    assert!(world.state().name_servers.is_empty());
    world.nodes.values_mut().for_each(|node| node.format = FORMAT);
    world.commit(Command::SetFormat { format: FORMAT }, None).unwrap();
    assert_eq!(world.state().name_servers.len(), 2);
    assert_eq!(numbers(&world), before);
    assert_eq!(name_servers::unconfirmed(world.state()), []);
}

#[test]
fn a_new_address_is_reported_only_if_the_cluster_has_a_domain() {
    let changes_after_adding_ipv6 = |mut world: World| {
        let record = world.state().nodes[&NodeId(1)].clone();
        let addresses = [record.public, "2001:db8::1".parse().unwrap()];
        let update = Command::UpdateNode {
            node: record.id,
            incarnation: record.incarnation,
            mesh: record.mesh,
            admin: record.admin,
            public: record.public,
            addresses: addresses.map(PublicAddress::direct).into(),
            version: record.version,
        };
        world.commit(update, None).unwrap();
        let changes = name_servers::unconfirmed(world.state());
        changes.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(changes_after_adding_ipv6(World::launch(1, &["east"; 2])), [""; 0]);
    assert_eq!(
        changes_after_adding_ipv6(site(FORMAT, 1)),
        ["change the glue of ns1 from 127.0.0.11 to 127.0.0.11 and 2001:db8::1"]
    );
}
