//! Workers that the autoscaler scales in may finish their jobs, unless an operation needs them
//! to stop.

use rung_api::OperationState;

use super::operations::{Asked, deploy_with_workers, plain, scale_workers, set_env};
use super::*;

fn run(world: &mut World, (change, prepared): Asked) {
    let id = world.begin(&change, prepared).unwrap();
    world.settle();
    assert_eq!(world.operation(id).state, OperationState::Done, "{:#?}", world.operation(id));
}

fn autoscale(world: &mut World, want: u32) {
    let (app, process) = ("notes".to_owned(), Some("resize".to_owned()));
    world.commit(Command::SetWant { app, process, want }, None).unwrap();
    world.settle();
}

fn retiring(world: &World) -> Vec<NodeId> {
    world.state().instances.values().filter(|it| it.retiring).map(|it| it.node).collect()
}

fn with_four_workers() -> World {
    let mut world = World::launch(1, &["east", "west", "east", "west", "east"]);
    run(&mut world, deploy_with_workers("notes", 1, 0, 4));
    autoscale(&mut world, 4);
    world
}

#[test]
fn scale_in_retires_workers_and_scale_out_does_not_wait_for_them() {
    let mut world = with_four_workers();
    autoscale(&mut world, 0);
    assert_eq!(retiring(&world).len(), 4);
    autoscale(&mut world, 4);
    assert_eq!((world.serving_by("notes", Some("resize")), retiring(&world).len()), (4, 4));
}

#[test]
fn operations_drain_workers_that_are_already_retiring() {
    let mut before = with_four_workers();
    autoscale(&mut before, 0);
    let remove = plain(Change::RemoveApp { app: "notes".to_owned() });
    let (fixed, bounds) = (scale_workers("notes", 0, 0), scale_workers("notes", 0, 2));
    for asked in [fixed, bounds, deploy_with_workers("notes", 2, 0, 4), set_env("notes"), remove] {
        let mut world = before.clone();
        run(&mut world, asked);
        // A worker that ran on probation may have taken a job, so it retires too.
        let mut left = world.state().processes_of("notes", Some("resize"));
        assert!(left.all(|it| it.retiring && !before.state().instances.contains_key(&it.id)));
    }
    let node = retiring(&before)[0];
    let mut world = before.clone();
    run(&mut world, plain(Change::Drain { node: before.state().node_name(node) }));
    let elsewhere: Vec<_> = retiring(&before).into_iter().filter(|it| *it != node).collect();
    assert_eq!(retiring(&world), elsewhere);
}

#[test]
fn lower_bounds_drain_workers() {
    let mut world = with_four_workers();
    run(&mut world, scale_workers("notes", 0, 2));
    assert_eq!(world.state().processes_of("notes", Some("resize")).count(), 2);
}

#[test]
fn a_deploy_does_not_wait_for_a_scale_in_of_its_own_release() {
    let mut world = with_four_workers();
    let (change, prepared) = deploy_with_workers("notes", 2, 0, 4);
    let id = world.begin(&change, prepared).unwrap();
    let has_new_worker = |world: &World| {
        let mut workers = world.state().processes_of("notes", Some("resize"));
        workers.any(|it| it.release == 2 && world.is_serving(it.id))
    };
    assert!((0..1_000).any(|_| {
        world.tick();
        has_new_worker(&world)
    }));
    autoscale(&mut world, 0);
    assert_eq!(world.operation(id).state, OperationState::Done);
    assert!(!retiring(&world).is_empty());
}
