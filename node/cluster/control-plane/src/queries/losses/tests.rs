use rung_api::soft::{CacheStatus, CopyKind};
use rung_proto::GroupId;

use super::*;
use crate::decisions::databases::tests::{copy, with_database};
use crate::samples::{Random, cluster, ids, kill};

/// A database with a shard on each set of voters. Nodes 1 to 3 have all other services.
fn sharded(dcs: &[&str], shards: &[BTreeSet<NodeId>]) -> (State, View) {
    let mut state = with_database(&dcs[..3]).0.state;
    state
        .nodes
        .extend((4..).zip(&dcs[3..]).map(|(id, dc)| (NodeId(id), crate::samples::node(id, dc))));
    let mut view = crate::samples::view(&state);
    view.voters = ids(&[1, 2, 3]);
    let records = &mut state.databases.get_mut("photos").unwrap().shards;
    for (number, voters) in (0_u32..).zip(shards) {
        let (mut shard, voters) = (records[&0].clone(), Vec::from_iter(voters.clone()));
        shard.group = GroupId((100 + number).into());
        for node in &voters {
            let kind = if *node == voters[0] { CopyKind::Primary } else { CopyKind::Replica };
            view.soft.get_mut(node).unwrap().databases.push(copy(shard.group, kind, &voters));
        }
        records.insert(number, shard);
    }
    (state, view)
}

#[test]
fn a_count_agrees_with_trying_every_set() {
    let mut answers = BTreeSet::new();
    for mut random in (0..40).map(Random) {
        let mut voters = || (1..=7).filter(|_| random.chance(75)).map(NodeId).collect();
        let (mut state, mut view) = sharded(&["east"; 7], &[voters(), voters()]);
        view.voters = voters();
        state.roles.clear();
        for _ in 0..random.between(0, 12) {
            let (from, to) = (NodeId(random.between(1, 3)), NodeId(random.between(4, 7)));
            view.soft.get_mut(&from).unwrap().unreachable.push(to);
        }
        for count in 1..=2 {
            let masks = (0_u32..128).filter(|mask| mask.count_ones() == count);
            let set = |mask: u32| (1..=7).filter(move |id| (mask >> (id - 1)) & 1 == 1).map(NodeId);
            let can = masks.map(set).all(|lost| breaks(&lost.collect(), &state, &view).is_empty());
            let loss = worst(count as usize, &state, &view).unwrap();
            assert_eq!((loss.breaks.is_empty(), loss.nodes.len()), (can, count as usize));
            answers.insert((count, can));
        }
    }
    assert_eq!(answers.len(), 4);
}

#[test]
fn the_weak_shard_of_a_large_cluster_is_found() {
    let five = ids(&[1, 2, 3, 4, 5]);
    let (mut state, mut view) = sharded(&["east"; 240], &[five.clone(), ids(&[238, 239, 240])]);
    state.roles.clear();
    view.voters = five;
    let outage = "photos (shard 1) could not accept writes: of 3 replicas, n240 would remain";
    assert_eq!(worst(2, &state, &view).unwrap().breaks, [outage]);
    assert_eq!(worst(1, &state, &view).unwrap().breaks, [""; 0]);
    view.soft.get_mut(&NodeId(238)).unwrap().unreachable.push(NodeId(240));
    assert_eq!(worst(1, &state, &view).unwrap().nodes, ids(&[239]));
}

#[test]
fn only_an_avoidable_dependency_is_a_lost_tolerance() {
    let check = |voters: &[u64], dead: &[u64]| {
        let (state, mut view) = sharded(&["east", "west", "north", "east", "west"], &[ids(voters)]);
        dead.iter().for_each(|node| kill(&mut view, *node));
        FailureDomain::ALL.map(|domain| match domain.lost_tolerance(&state, &view) {
            Some(lost) if lost.is_transient => "transient".to_owned(),
            lost => lost.map(|it| it.name).unwrap_or_default(),
        })
    };
    assert_eq!(check(&[3, 4, 5], &[]), ["", ""]);
    assert_eq!(check(&[1, 2, 4], &[]), ["", "east"]);
    assert_eq!(check(&[1, 2, 3, 4], &[]), ["", "transient"]);
    assert_eq!(check(&[2, 3, 4], &[4]), ["n2", "west"]);
    assert_eq!(check(&[1, 2, 3], &[3]), ["n1", ""], "two data centers remain");
    assert_eq!(check(&[1, 2, 3], &[3, 4, 5]), ["", ""], "two nodes remain");
}

#[test]
fn majorities_in_both_of_two_data_centers_are_reported() {
    let is_split = |voters: &[u64]| {
        let (state, view) = sharded(&["east", "east", "west", "west"], &[ids(voters)]);
        split_majorities(&state, &view).is_some()
    };
    assert!(is_split(&[1, 3, 4]) && !is_split(&[1, 2, 4]));
}

#[test]
fn caches_lose_the_keys_of_nodes_that_are_lost() {
    let mut view = crate::samples::view(&cluster(&["east", "east", "west"]).state);
    let cache = |app: &str, keys| CacheStatus { app: app.to_owned(), keys, ..Default::default() };
    for (node, keys) in [(1, 10), (2, 20), (3, 40)] {
        let told = view.soft.get_mut(&NodeId(node)).unwrap();
        told.caches = vec![cache("photos", keys), cache("shop", u64::from(node == 3))];
    }
    let lost = [NodeId(1)].into();
    assert_eq!(costs(&lost, &view), ["the cache of photos would lose 10 of 70 keys"]);
    kill(&mut view, 3);
    assert_eq!(costs(&lost, &view), ["the cache of photos would lose 10 of 30 keys"]);
    assert_eq!(costs(&[NodeId(3)].into(), &view), [""; 0]);
}

#[test]
fn a_replica_that_is_catching_up_does_not_count() {
    let (mut state, mut view) = sharded(&["east"; 3], &[ids(&[1, 2, 3])]);
    state.roles.clear();
    assert_eq!(worst(1, &state, &view).unwrap().breaks, [""; 0]);
    let replica = view.soft.get_mut(&NodeId(3)).unwrap().databases.last_mut().unwrap();
    replica.state = rung_api::soft::CopyState::CatchingUp;
    let outage = "photos could not accept writes: of 3 replicas, n2 would remain";
    assert_eq!(worst(1, &state, &view).unwrap().breaks, [outage]);
    assert_eq!(breaks(&ids(&[3]), &state, &view), [""; 0]);
}
