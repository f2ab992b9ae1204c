//! One site on added nodes.

use rung_api::ShardChange;
use rung_api::soft::RoleCpu;
use rung_proto::run::Usage;

use super::*;
use crate::queries::growth::Growth;

/// A store of each kind on three nodes, and further nodes without any.
fn site(nodes: usize, dcs: u64) -> Cluster {
    let mut world = Cluster::new(1, 3, dcs);
    world.apply(StoreKind::EMBEDDED.map(|kind| Cluster::store("shop", kind, 1)).concat());
    // The simulated shards report only slots that were assigned explicitly.
    let slots = world.state().databases["shop"].slots_by_shard();
    let change = crate::state::command::DatabaseCommand::SetSlots { slots };
    world.apply(vec![Command::Database { database: "shop".to_owned(), change }]);
    world.converge();
    world.grow(nodes, dcs);
    world
}

fn grow() -> Change {
    Change::Grow { split: vec!["shop".to_owned()] }
}

fn load(world: &mut Cluster, roles: &[Role]) {
    let cpu = |role: &Role| RoleCpu { role: Some(*role), millicpus: 400, busiest_thread: 400 };
    world.nodes.values_mut().for_each(|it| it.report.role_cpu = roles.iter().map(cpu).collect());
    world.hear(100);
}

fn assert_grown(world: &mut Cluster) {
    assert_eq!(world.plan(&grow(), Prepared::default()), Ok(None));
    world.converge();
}

#[test]
fn stores_of_different_pools_move_apart() {
    for dcs in [1, 3] {
        let mut world = site(9, dcs);
        for kind in StoreKind::EMBEDDED {
            world.run(Change::ScalePool { role: kind.role(), size: Some(9) });
        }
        world.converge();
        assert!(world.replicas().iter().all(|it| (1..=2).contains(it)), "{:?}", world.replicas());
    }
}

#[test]
fn moves_end_on_unequal_machines() {
    for seed in 0..seeds(6) {
        let (mut world, mut random) = (site(7, 1 + seed % 3), Random(seed));
        world.nodes.values_mut().for_each(|it| it.report.host.cores = random.pick(&[2, 4, 32]));
        load(&mut world, &[DB, Role::Queue, Role::Redis]);
        world.run(grow());
        world.groups.values_mut().for_each(|it| it.bytes = random.between(0, GIB / 4));
        world.converge();
        assert_eq!(scheduler::preview(world.state(), &world.view()), [""; 0], "seed {seed}");
    }
}

#[test]
fn one_command_spreads_every_tier() {
    let mut world = site(9, 3);
    load(&mut world, &[Role::Lb, Role::Cache]);
    world.run(grow());
    assert_grown(&mut world);
    assert_eq!(world.replicas(), [4; 9]);
    let state = world.state();
    assert_eq!([Role::Lb, Role::Cache].map(|role| state.role(role).owners.len()), [9; 2]);
    let shards = state.databases["shop"].shards.values();
    assert_eq!(BTreeSet::from_iter(shards.map(|it| world.groups[&it.group].primary)).len(), 9);
}

#[test]
fn a_cache_with_transactions_across_slots_stays_on_one_node() {
    let mut world = site(3, 1);
    let (app, keys) = ("shop".to_owned(), 5);
    let cache =
        rung_api::soft::CacheStatus { app, keys, needs_one_node: true, ..Default::default() };
    world.nodes.values_mut().for_each(|it| it.report.caches = vec![cache.clone()]);
    load(&mut world, &[Role::Lb, Role::Cache]);
    let view = world.view();
    let growth = crate::queries::growth::Growth::of(Role::Cache, world.state(), &view);
    assert!(growth.targets.is_empty());
    assert!(growth.decisions[0].contains("`ctl scale cache 3`"), "{:?}", growth.decisions);
}

#[test]
fn pins_fixed_pools_and_isolated_keys_stay() {
    let mut world = site(3, 1);
    world.run(Change::Shards { database: "shop".into(), change: ShardChange::Isolate { slot: 7 } });
    world.run(Change::ScalePool { role: Role::Files, size: Some(3) });
    let group = world.state().databases["shop"].shards[&0].group;
    let node = (1..=3).map(NodeId).find(|it| world.groups[&group].primary != Some(*it)).unwrap();
    world.run(promote(node));
    world.apply(vec![Command::SetPin { node, role: Role::Lb, pin: Some(Pin::Include) }]);
    world.grow(6, 1);
    load(&mut world, &[Role::Lb, DB]);
    world.run(grow());
    assert_grown(&mut world);
    let (state, view) = (world.state(), world.view());
    assert_eq!([Role::Lb, Role::Files, DB].map(|role| state.role(role).owners.len()), [2, 3, 6]);
    assert_eq!(state.databases["shop"].shards[&1].slots, [(7, 7)]);
    assert_eq!(world.groups[&group].primary, Some(node));
    assert!(Growth::of(Role::Files, state, &view).decisions[1].contains("--pool auto"));
}

#[test]
fn hot_primaries_of_different_pools_are_separated() {
    let mut world = site(3, 1);
    assert_eq!(world.primaries().into_iter().max(), Some(4));
    load(&mut world, &[DB, Role::Queue, Role::Redis]);
    world.run(grow());
    assert_grown(&mut world);
    assert!(!world.primaries().contains(&0), "{:?}", world.primaries());
}

#[test]
fn a_large_shard_gives_away_only_the_rows_that_it_must() {
    let mut world = site(9, 1);
    let group = world.state().databases["shop"].shards[&0].group;
    world.groups.get_mut(&group).unwrap().bytes = GIB;
    let (id, mut slots) = (world.begin(&grow(), Prepared::default()).unwrap(), Vec::new());
    while world.state().is_running(id) {
        world.advance();
        slots.extend(world.state().databases["shop"].shards[&0].slots.clone());
    }
    slots.dedup();
    assert!(slots.ends_with(&[(0, 16383), (0, 1820)]), "{slots:?}");
}

#[test]
fn busy_processes_multiply_unless_there_is_only_one() {
    for (want, millicpus, expected) in
        [(2, 0, None), (2, 100, Some(4)), (3, 950, Some(8)), (1, 950, None)]
    {
        let (mut world, app) = (Cluster::new(1, 4, 1), "shop".to_owned());
        let current = Command::SetCurrent { app: app.clone(), release: 1 };
        world.apply(vec![put_release("shop", 1, want), current, Command::SetWebWant { app, want }]);
        world.converge();
        let (mut view, usage) = (world.view(), Some(Usage { millicpus, ..Usage::default() }));
        for soft in view.soft.values_mut() {
            (soft.host.cores, soft.host.memory_total) = (4, GIB);
            soft.instances.iter_mut().for_each(|it| (it.usage, it.average_usage) = (usage, usage));
        }
        let growth = Growth::of(Role::Web, world.state(), &view);
        assert_eq!(growth.targets.first().map(|it| it.count), expected);
        assert_eq!(growth.decisions.len(), usize::from(want == 1));
    }
}
