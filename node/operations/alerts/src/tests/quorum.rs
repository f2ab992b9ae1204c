//! The alert that is raised without a quorum.

use super::*;
use crate::QuorumWatch;

/// A world in which only n3 and the follower n4 are up.
fn without_quorum() -> World {
    let mut world = World::new();
    world.add_node(4);
    world.set(1, NodeState::Down);
    world.set(2, NodeState::Down);
    world
}

/// The watch of a node that has observed the world for `seconds`.
fn watched(world: &mut World, node: u64, seconds: u64) -> QuorumWatch {
    let mut watch = QuorumWatch::default();
    assert_eq!(watch.observe(NodeId(node), true, world.state(), &world.view), None);
    world.view.now_ms += seconds * 1000;
    assert_eq!(watch.observe(NodeId(node), true, world.state(), &world.view), None);
    watch
}

#[test]
fn one_remaining_node_sends_it_and_the_leader_resolves_it() {
    let mut world = without_quorum();
    assert_eq!(watched(&mut world, 3, 29).alert, None);
    assert_eq!(watched(&mut world, 4, 30).alert, None);
    let mut watch = watched(&mut world, 3, 30);
    let alert = watch.alert.clone().unwrap();
    assert!(alert.summary.starts_with("n3 reaches 1 of 3 control voters"), "{alert:?}");
    watch.mark_delivered(&alert.id, "chat");

    world.set(1, NodeState::Alive);
    world.set(2, NodeState::Alive);
    let mut restarted = QuorumWatch::resume(watch.alert);
    let submitted = restarted.observe(NodeId(3), true, world.state(), &world.view).unwrap();
    for _ in 0..2 {
        world.apply(AlertCommand::Fire(Box::new(submitted.clone())));
        world.run(5);
    }
    assert_eq!(world.deliver("chat"), ["[RESOLVED] prod: quorum-lost n3"]);
}

#[test]
fn a_follower_sends_it_with_the_same_id_when_no_voter_is_left() {
    let mut world = without_quorum();
    let of_voter = watched(&mut world, 3, 30).alert.unwrap();
    world.set(3, NodeState::Down);
    assert_eq!(watched(&mut world, 4, 30).alert.unwrap().id, of_voter.id);
}

#[test]
fn a_node_that_was_cut_off_from_everything_drops_it() {
    let mut world = without_quorum();
    let mut watch = watched(&mut world, 3, 30);
    world.set(1, NodeState::Alive);
    assert_eq!(watch.observe(NodeId(3), true, world.state(), &world.view), None);
    assert_eq!(watch.alert, None);
}
