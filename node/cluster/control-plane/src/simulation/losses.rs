//! Whether what is said to be no loss is none: it is tried.

use super::faults::some_world;
use super::operations::{deploy, plain};
use super::*;
use crate::plans::Verifiers;
use crate::queries::databases::copies;
use crate::queries::losses::think_through;

fn create(world: &mut World, name: &str) {
    let change = Change::CreateDatabase { name: name.to_owned() };
    let verifiers = Verifiers::from([(Role::Db, "v".to_owned())]);
    world.begin(&change, Prepared { verifiers, ..Prepared::default() }).unwrap();
}

/// What clients and operators find at once, by what really runs.
fn goes_on(world: &World) -> bool {
    let has_majority = |nodes: &[NodeId]| {
        nodes.iter().filter(|node| world.answers(**node)).count() * 2 > nodes.len()
    };
    let state = world.state();
    let voters: Vec<NodeId> = world.voters.iter().copied().collect();
    let mut shards = state.databases.values().flat_map(|database| database.shards.values());
    let is_public = |role| state.role(role).owners.keys().any(|node| world.answers(*node));
    has_majority(&voters)
        && shards.all(|shard| has_majority(&copies(shard, state).into_iter().collect::<Vec<_>>()))
        && [Role::Dns, Role::Lb].into_iter().all(is_public)
        && state.apps.keys().all(|app| world.serving(app) > 0)
}

#[test]
fn what_can_be_lost_is_no_loss_and_the_rest_is_one() {
    let mut told = [0, 0];
    for seed in 0..seeds(40) {
        let mut world = some_world(seed);
        let mut random = Random(seed ^ 0x1055);
        for app in ["notes", "shop"] {
            let (change, prepared) = deploy(app, 1, random.between(1, 4) as u32);
            world.begin(&change, prepared).unwrap();
        }
        create(&mut world, "notes");
        world.settle();
        let names: Vec<String> = world.state().nodes.values().map(|it| it.name.clone()).collect();
        let most = names.len() as u64 - 1;
        let wanted: Vec<String> = match random.chance(30) {
            true => vec![random.pick(&["east".to_owned(), "west".to_owned()])],
            false => (0..random.between(1, most)).map(|_| random.pick(&names)).collect(),
        };
        let Ok(loss) = think_through(&wanted, world.state(), &world.view()) else { continue };
        loss.nodes.iter().for_each(|node| world.die(*node));
        let can = loss.breaks.is_empty();
        assert_eq!(can, goes_on(&world), "seed {seed}: {loss:?}");
        told[usize::from(can)] += 1;
        if can {
            // It also stays so while everything finds its new place.
            world.floors = world.state().apps.keys().map(|app| (app.clone(), 1)).collect();
            world.settle();
            assert!(goes_on(&world), "seed {seed}");
        }
    }
    assert!(told.iter().all(|count| *count > 0), "{told:?}");
}

#[test]
fn of_some_nodes_those_are_named_that_cannot_be_lost() {
    let mut world = World::five(1);
    let (change, prepared) = deploy("notes", 1, 4);
    world.begin(&change, prepared).unwrap();
    create(&mut world, "notes");
    world.settle();
    let ask = |world: &World, what: &str| {
        let wanted: Vec<String> = what.split(' ').map(str::to_owned).collect();
        think_through(&wanted, world.state(), &world.view())
    };
    assert_eq!(ask(&world, "1").unwrap().breaks, [""; 0]);
    let two = ask(&world, "2").unwrap();
    assert_eq!(two.nodes.len(), 2);
    let all = ask(&world, "5").unwrap();
    assert!(all.breaks.iter().any(|why| why.contains("of 3 control voters")), "{all:?}");
    assert!(ask(&world, "6").is_err() && ask(&world, "n1 north").is_err());
    assert_eq!(ask(&world, "n2 n4").unwrap().nodes, ask(&world, "west").unwrap().nodes);
    // The database is on three nodes, and any two of them are a majority.
    assert!(ask(&world, "3").unwrap().breaks.iter().any(|why| why.starts_with("notes ")));
    let change = Change::DrainDc { dc: "north".to_owned() };
    assert!(world.begin(&change, plain(change.clone()).1).is_err());
}
