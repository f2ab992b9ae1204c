//! Scenarios for the scheduler.

mod growth;
mod setup;

use rung_api::Rebalance;
use rung_proto::Code;

use self::setup::Cluster;
use super::*;
use crate::DatabaseCommand;
use crate::decisions::scheduler;
use crate::samples::{ids, put_release};
use crate::state::Pin;

const DB: Role = Role::Db;

fn with_shards(nodes: usize, dcs: u64, shards: u32) -> Cluster {
    let mut world = Cluster::new(1, nodes, dcs);
    world.apply(Cluster::store("shop", StoreKind::Database, shards));
    world.converge();
    world
}

fn pool(size: u32) -> Change {
    Change::ScalePool { role: DB, size: Some(size) }
}

fn rebalance(action: Rebalance) -> Change {
    Change::Rebalance { action }
}

fn promote(node: NodeId) -> Change {
    let node = format!("n{}", node.0);
    Change::Promote { node, database: None, shard: 0, consent: Default::default() }
}

fn outage(world: &mut Cluster, nodes: &[NodeId]) {
    for state in [NodeState::Down, NodeState::Alive] {
        nodes.iter().for_each(|node| world.set_state(*node, state));
        world.converge();
    }
}

/// Every node is within 15%, or one unit, of the mean.
fn assert_even(what: &str, loads: &[u64], unit: u64) {
    let mean = loads.iter().sum::<u64>() as f64 / loads.len() as f64;
    let worst = loads.iter().map(|load| (*load as f64 - mean).abs()).fold(0.0, f64::max);
    println!("{what}: at most {:.1}% from the mean of {mean:.1}", 100.0 * worst / mean);
    assert!(worst <= (0.15 * mean).max(unit as f64), "{what}: {loads:?}");
}

/// Each app has a web process and four shards of random sizes. A fifth of the nodes join late,
/// and then a fifth of one data center fails and returns.
fn simulate(seed: u64, nodes: usize, apps: usize) -> Cluster {
    let mut world = Cluster::new(seed, nodes * 4 / 5, 5);
    let app = |number| {
        let app = format!("app{number}");
        let mut commands = Cluster::store(&app, StoreKind::Database, 4);
        commands.push(put_release(&app, 1, 1));
        commands.push(Command::SetCurrent { app: app.clone(), release: 1 });
        commands.push(Command::SetWebWant { app, want: 1 });
        commands
    };
    world.apply((0..apps).flat_map(app).collect());
    world.converge();
    let mut random = Random(seed);
    for group in world.groups.values_mut() {
        group.bytes = random.between(GIB / 10, 10 * GIB);
    }
    world.grow(nodes, 5);
    world.run(pool(nodes as u32));
    outage(&mut world, &Vec::from_iter((2..=nodes as u64).step_by(25).map(NodeId)));

    let (state, view) = (&world.machine.state, &world.view());
    assert_eq!((world.groups.len(), state.instances.len()), (apps * 4, apps));
    assert!(world.groups.values().all(|group| group.redundancy(state, view) == [3; 3]));
    assert_eq!(world.replicas().iter().sum::<u64>(), apps as u64 * 12);
    assert_even("MiB", &world.per_node(|group, _| group.bytes >> 20), 0);
    assert_even("primaries", &world.primaries(), 1);
    assert_even(
        "processes",
        &Vec::from_iter(view.soft.values().map(|it| it.instances.len() as u64)),
        1,
    );
    world
}

#[test]
fn a_cluster_converges_without_losing_redundancy() {
    let seed = std::env::var("RUNG_TEST_SEED").map_or(0, |seed| seed.parse().unwrap());
    simulate(seed, 25, 50);
}

#[test]
#[ignore = "a measurement"]
fn five_hundred_nodes_converge() {
    let mut passes = simulate(0, 500, 1000).passes.clone();
    passes.sort();
    let count = passes.len();
    println!("{count} passes: median {:.0?}, slowest {:.0?}", passes[count / 2], passes[count - 1]);
}

#[test]
fn new_shards_grow_the_pool_unless_it_is_sized() {
    let mut world = with_shards(6, 3, 4);
    assert_eq!(world.replicas(), [2; 6]);
    world.run(pool(6));
    world.grow(9, 3);
    world.apply(Cluster::store("blog", StoreKind::Database, 2));
    world.converge();
    assert_eq!(world.replicas(), [3, 3, 3, 3, 3, 3, 0, 0, 0]);
    world.run(Change::ScalePool { role: DB, size: None });
    world.apply(Cluster::store("wiki", StoreKind::Database, 3));
    world.converge();
    assert_eq!(world.replicas(), [3; 9]);
}

#[test]
fn a_pool_widens_and_narrows_a_few_moves_at_a_time() {
    for dcs in [1, 3] {
        let mut world = with_shards(3, dcs, 12);
        world.grow(12, dcs);
        world.max_incoming = 0;
        world.run(pool(12));
        assert_eq!((world.replicas(), world.primaries()), (vec![3; 12], vec![1; 12]));
        assert!(world.max_incoming <= 2);
        world.run(pool(3));
        assert_eq!(world.replicas().iter().filter(|count| **count == 12).count(), 3);
        let refused =
            crate::plans::plan(&pool(2), Default::default(), &world.machine.state, &world.view());
        assert_eq!(refused.unwrap_err().code, Code::Precondition);
    }
}

#[test]
fn counts_are_set_for_one_database_or_all() {
    let mut world = with_shards(6, 3, 1);
    world.apply(Cluster::store("blog", StoreKind::Database, 1));
    world.converge();
    let counts = |world: &Cluster| Vec::from_iter(world.groups.values().map(|it| it.holders.len()));
    world.run(Change::ScaleDatabase { database: "blog".to_owned(), count: 5 });
    assert_eq!(counts(&world), [3, 5]);
    world.run(Change::ScaleRole { role: DB, count: 3 });
    assert_eq!(counts(&world), [3, 3]);
}

#[test]
fn explicit_choices_hold_until_they_are_unpinned() {
    let mut world = with_shards(6, 1, 6);
    world.grow(8, 1);
    world.run(Change::Move { role: DB, node: "n7".to_owned(), from: Some("n1".to_owned()) });
    assert_eq!(world.replicas(), [0, 3, 3, 3, 3, 3, 3, 0]);
    world.run(Change::AddRole { node: "n8".to_owned(), role: DB });
    assert_eq!(world.replicas(), [0, 3, 3, 3, 3, 3, 3, 6]);
    let first = |world: &Cluster| world.groups.values().next().unwrap().clone();
    let other = (2..=6).map(NodeId).find(|node| !first(&world).holders.contains_key(node)).unwrap();
    world.run(promote(other));
    assert_eq!(first(&world).primary, Some(other));
    world.set_state(other, NodeState::Down);
    world.advance();
    assert_ne!(first(&world).primary, Some(other));
    world.set_state(other, NodeState::Alive);
    world.converge();
    assert_eq!((first(&world).primary, world.replicas()[7]), (Some(other), 6));
    world.run(rebalance(Rebalance::Unpin));
    world.run(rebalance(Rebalance::Start));
    assert_eq!(world.replicas().into_iter().max(), Some(4));
}

#[test]
fn optional_moves_wait_for_the_delay_the_setting_and_idle_primaries() {
    let mut world = with_shards(4, 1, 4);
    world.run(rebalance(Rebalance::Off));
    outage(&mut world, &[NodeId(4)]);
    assert_eq!(world.replicas(), [4, 4, 4, 0]);
    assert_eq!(scheduler::preview(&world.machine.state, &world.view()).len(), 3);
    world.groups.values_mut().for_each(|group| group.is_busy = true);
    let primaries = world.primaries();
    world.set_state(NodeId(4), NodeState::Alive);
    world.run(rebalance(Rebalance::On));
    assert!((0..10).all(|_| !world.advance()));
    world.converge();
    assert_eq!((world.replicas(), world.primaries()), (vec![3; 4], primaries));
    world.groups.values_mut().for_each(|group| group.is_busy = false);
    world.converge();
    assert_eq!(world.primaries(), [1; 4]);
}

#[test]
fn busy_queue_leaders_move_only_when_their_pool_is_scaled() {
    let mut world = Cluster::new(1, 3, 1);
    for app in 0..6 {
        world.apply(Cluster::store(&format!("app{app}"), StoreKind::Queue, 1));
    }
    world.converge();
    world.groups.values_mut().for_each(|group| group.is_busy = true);
    world.grow(6, 1);
    world.converge();
    assert_eq!(world.primaries(), [2, 2, 2, 0, 0, 0]);
    let transient = |app| rung_api::soft::QueueStatus {
        app: format!("app{app}"),
        ready: 1,
        transient: true,
        ..Default::default()
    };
    world.nodes.values_mut().for_each(|node| node.report.queues = (0..6).map(transient).collect());
    world.run(Change::ScalePool { role: Role::Queue, size: Some(6) });
    assert_eq!((world.replicas(), world.primaries()), (vec![3; 6], vec![1; 6]));
}

#[test]
fn a_filling_disk_sheds_only_as_much_as_it_must() {
    let mut world = with_shards(3, 1, 4);
    world.run(rebalance(Rebalance::Off));
    world.groups.values_mut().for_each(|group| group.bytes = 40 * GIB);
    world.node(NodeId(2)).other_bytes = DISK - 190 * GIB;
    world.grow(4, 1);
    world.converge();
    assert_eq!(world.replicas(), [4, 2, 4, 2]);
}

#[test]
fn a_full_disk_sheds_nothing_to_a_disk_of_unknown_size() {
    let mut world = with_shards(3, 1, 4);
    world.node(NodeId(2)).other_bytes = DISK - 10 * GIB;
    world.grow(4, 1);
    world.node(NodeId(4)).report.host.disk_total = 0;
    world.hear(100);
    world.converge();
    assert_eq!(world.replicas(), [4, 4, 4, 0]);
    world.node(NodeId(4)).report.host.disk_total = DISK;
    world.converge();
    assert!(world.replicas()[3] > 0);
}

#[test]
fn votes_return_to_a_data_center_after_a_drain() {
    for count in [2, 3, 4] {
        let mut world = with_shards(5, 3, 1);
        world.checks_redundancy = false;
        world.apply(vec![Command::SetRoleWant { role: DB, want: count }]);
        for dc in ["dc0", "dc1", "dc2"] {
            world.run(Change::DrainDc { dc: dc.to_owned() });
            world.run(Change::UndrainDc { dc: dc.to_owned() });
            world.converge();
            let group = world.groups.values().next().unwrap();
            assert_eq!(
                group.redundancy(&world.machine.state, &world.view()),
                [3; 3],
                "{count} {dc}"
            );
        }
    }
}

#[test]
fn busy_primaries_leave_a_cut_link() {
    let mut world = with_shards(3, 3, 3);
    world.groups.values_mut().for_each(|group| group.is_busy = true);
    world.node(NodeId(1)).report.unreachable = vec![NodeId(2)];
    world.converge();
    assert_eq!(world.primaries(), [0, 0, 3]);
}

#[test]
fn an_upgrade_moves_and_drops_nothing() {
    let mut world = Cluster::in_format(14, 1, 4, 3);
    let pin = |node| Command::SetPin { node: NodeId(node), role: DB, pin: Some(Pin::Include) };
    world.apply((1..=4).map(pin).chain(Cluster::store("shop", StoreKind::Database, 3)).collect());
    let edit = |change| Command::Database { database: "shop".into(), change };
    world.apply(vec![edit(DatabaseCommand::SetReplicaCount { count: Some(4) })]);
    world.converge();
    let before = world.groups.clone();
    // Format 14 stored no placement, and had a replica on each owner of the role.
    let unplace = |shard| DatabaseCommand::Place { shard, set: Box::default() };
    world.apply(
        (0..3)
            .map(unplace)
            .chain([DatabaseCommand::SetReplicaCount { count: None }])
            .map(edit)
            .collect(),
    );
    world.grow(7, 3);
    world.nodes.values_mut().for_each(|node| node.format = FORMAT);
    world.converge();
    assert_eq!(world.groups, before);
    let shards = &world.machine.state.databases["shop"].shards;
    assert!(shards.values().all(|shard| shard.placement.replicas == ids(&[1, 2, 3, 4])));
}

#[test]
fn postgresql_uses_an_odd_number_of_nodes_with_its_version() {
    let mut world = Cluster::new(1, 5, 1);
    let install = |world: &mut Cluster, node, major| {
        world.node(NodeId(node)).report.postgres = vec![major];
    };
    for (node, major) in [(2, 16), (4, 15), (5, 15)] {
        install(&mut world, node, major);
    }
    world.apply(Cluster::store("shop", StoreKind::Postgres, 1));
    world.converge();
    assert_eq!(world.replicas(), [0, 0, 0, 1, 0]);
    install(&mut world, 1, 15);
    world.converge();
    assert_eq!(world.replicas(), [1, 0, 0, 1, 1]);
}

#[test]
fn a_second_node_does_not_take_the_only_postgresql_replica() {
    let mut world = Cluster::new(1, 2, 1);
    world.nodes.values_mut().for_each(|node| node.report.postgres = vec![15]);
    world.apply(Cluster::store("shop", StoreKind::Postgres, 1));
    world.converge();
    let before = world.replicas();
    let spare = if before[0] == 0 { "n1" } else { "n2" };
    world.run(Change::AddRole { node: spare.to_owned(), role: DB });
    world.converge();
    assert_eq!(world.replicas(), before);
}

#[test]
fn every_replica_count_converges_in_unequal_data_centers() {
    for (dcs, want) in [(2, 1), (2, 2), (2, 3), (2, 4), (3, 2), (3, 4)] {
        let mut world = with_shards(5, dcs, 12);
        world.checks_redundancy = false;
        world.apply(vec![Command::SetRoleWant { role: DB, want }]);
        world.converge();
        let shards = &world.machine.state.databases["shop"].shards;
        assert!(shards.values().all(|shard| shard.placement.replicas.len() == want as usize));
    }
}

/// Three nodes with a store of 40 GiB, and two new ones with this much free space.
fn with_spare_disks(free: [u64; 2]) -> Cluster {
    let mut world = with_shards(3, 1, 1);
    world.groups.values_mut().for_each(|group| group.bytes = 40 * GIB);
    world.grow(5, 1);
    (4..).zip(free).for_each(|(node, gib)| world.node(NodeId(node)).other_bytes = DISK - gib * GIB);
    world.hear(100);
    world
}

#[test]
fn a_drain_skips_a_disk_that_is_too_full() {
    for (free, expected) in [([30, 900], [1, 1, 0, 0, 1]), ([30, 50], [1, 1, 0, 0, 1])] {
        let mut world = with_spare_disks(free);
        world.apply(vec![Command::SetDraining { node: NodeId(3), on: true }]);
        world.converge();
        assert_eq!(world.replicas(), expected, "{free:?}");
    }
}

#[test]
fn a_replica_stays_until_another_node_has_room() {
    let mut world = with_spare_disks([30, 40]);
    world.apply(vec![Command::SetDraining { node: NodeId(3), on: true }]);
    world.converge();
    assert_eq!(world.replicas(), [1, 1, 1, 0, 0]);
    let shortages = scheduler::shortages(&world.machine.state, &world.view());
    assert_eq!(shortages, ["no node has room for a replica of shop (40960 MiB)"]);
    world.node(NodeId(5)).other_bytes = 0;
    world.converge();
    assert_eq!(world.replicas(), [1, 1, 0, 0, 1]);
    assert!(scheduler::shortages(&world.machine.state, &world.view()).is_empty());
}

#[test]
fn the_repair_delay_grows_with_the_data_to_copy() {
    for (bytes, expected_s) in [(0, 16), (100_000_000, 68), (40 * GIB, 300)] {
        let mut world = with_spare_disks([900, 900]);
        world.groups.values_mut().for_each(|group| group.bytes = bytes);
        world.hear(100);
        world.set_state(NodeId(3), NodeState::Down);
        let since_ms = world.now;
        while world.machine.state.databases["shop"].shards[&0].placement.keeps(NodeId(3)) {
            world.advance();
        }
        assert_eq!((world.now - since_ms) / 1000, expected_s, "{bytes} bytes");
    }
}

#[test]
fn a_copy_is_abandoned_when_the_replaced_node_returns() {
    let mut world = with_spare_disks([900, 900]);
    world.groups.values_mut().for_each(|group| group.is_slow = true);
    world.set_state(NodeId(3), NodeState::Down);
    assert!(
        (0..200).any(|_| world.advance() && world.groups.values().any(|it| it.open.len() == 4))
    );
    world.set_state(NodeId(3), NodeState::Alive);
    world.converge();
    assert!(world.groups.values().all(|group| group.open == ids(&[1, 2, 3])));
}

#[test]
fn only_an_optional_move_has_a_bandwidth_limit() {
    let mut world = with_shards(3, 1, 4);
    world.groups.values_mut().for_each(|group| group.is_slow = true);
    world.grow(4, 1);
    world.begin(&pool(4), Prepared::default()).unwrap();
    let rates = |world: &mut Cluster| {
        for _ in 0..5 {
            world.advance();
        }
        let rates = stores::shards(world.state())
            .map(|(_, it)| crate::queries::lifecycle::copy_rate(it, world.state(), &world.view()));
        BTreeSet::from_iter(rates.flatten())
    };
    assert_eq!(rates(&mut world), [64 << 20].into());
    world.set_state(NodeId(2), NodeState::Down);
    assert_eq!(rates(&mut world), [].into());
}
