use rung_proto::NodeId;
use rung_proto::soft::{HostStatus, LimitStatus, ReplicaUse};

use super::*;
use crate::decisions::databases::tests::with_database;
use crate::samples::kill;

/// A database of 30 bytes on three nodes, each with its cores, CPU use and used bytes of 100.
fn cluster(hosts: [(u32, f64, u64); 3]) -> (State, View) {
    let (machine, mut view) = with_database(&["east"; 3]);
    let group = machine.state.databases["photos"].shards[&0].group;
    for (node, (cores, cpu, used)) in (1..).map(NodeId).zip(hosts) {
        let (soft, disk_available) = (view.soft.get_mut(&node).unwrap(), 100 - used);
        soft.host =
            HostStatus { cores, cpu, disk_total: 100, disk_available, ..Default::default() };
        soft.replica_use = vec![ReplicaUse { group, bytes: 30, busy: false }];
    }
    (machine.state, view)
}

fn db((state, view): &(State, View)) -> String {
    let tier = tiers(state, view).into_iter().find(|it| it.tier == "db").unwrap();
    format!("{} {}", tier.bottleneck, tier.headroom)
}

#[test]
fn headroom_is_what_remains_without_the_largest_node() {
    assert_eq!(db(&cluster([(4, 0.5, 30); 3])), "cpu 0.25");
    assert_eq!(db(&cluster([(2, 0.5, 30), (8, 0.5, 30), (2, 0.5, 30)])), "cpu -0.5");
    assert_eq!(db(&cluster([(4, 0.0, 30), (4, 0.0, 30), (2, 0.9, 30)])), "cpu 0.1");
    assert_eq!(db(&cluster([(4, 0.1, 60); 3])), "disk 0.4", "no replica is rebuilt");
    let mut degraded = cluster([(4, 0.4, 30); 3]);
    kill(&mut degraded.1, 3);
    assert_eq!(db(&degraded), "cpu 0.2");
}

#[test]
fn the_first_bottleneck_comes_with_its_relief() {
    let (state, view) = cluster([(4, 0.5, 30); 3]);
    assert_eq!(tiers(&state, &view)[0].tier, "db", "not a narrower tier on the same machines");

    let (mut state, mut view) = cluster([(4, 0.1, 60); 3]);
    assert_eq!(tiers(&state, &view)[0].next, "add a node, then `ctl shard split photos`");

    let shards = &mut state.databases.get_mut("photos").unwrap().shards;
    shards.insert(1, shards[&0].clone());
    state.nodes.insert(NodeId(4), crate::samples::node(4, "east"));
    view.members.insert(NodeId(4), view.members[&NodeId(1)]);
    assert_eq!(tiers(&state, &view)[0].next, "`ctl scale db --pool 4`");

    let (name, option) = ("db-connections".to_owned(), "--max-connections".to_owned());
    let limit = LimitStatus { name, option, max: 10, is_reached: true, finding: None };
    view.soft.get_mut(&NodeId(2)).unwrap().limits.push(limit);
    assert_eq!(tiers(&state, &view)[0].next, "raise --max-connections on n2");
}
