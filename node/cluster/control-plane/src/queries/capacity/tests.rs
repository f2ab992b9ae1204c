use rung_api::soft::{HostStatus, LimitStatus, ReplicaUse, RoleCpu};

use super::*;
use crate::decisions::databases::tests::with_database;
use crate::samples::{kill, release};

/// A database of 30 bytes on three nodes, each with its cores, CPU use and used bytes of 100.
fn cluster(hosts: [(u32, f64, u64); 3]) -> (State, View) {
    let (machine, mut view) = with_database(&["east"; 3]);
    let group = machine.state.databases["photos"].shards[&0].group;
    for (node, (cores, cpu, used)) in (1..).map(NodeId).zip(hosts) {
        let (soft, disk_available) = (view.soft.get_mut(&node).unwrap(), 100 - used);
        soft.host =
            HostStatus { cores, cpu, disk_total: 100, disk_available, ..Default::default() };
        soft.replica_use = vec![ReplicaUse { group, bytes: 30, busy: false, write_rate: 0 }];
        soft.role_cpu = vec![threads(Some(Role::Db), (f64::from(cores) * cpu * 1000.0) as u32, 0)];
    }
    (machine.state, view)
}

fn threads(role: Option<Role>, millicpus: u32, busiest_thread: u32) -> RoleCpu {
    RoleCpu { role, millicpus, busiest_thread }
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

#[test]
fn the_role_that_uses_a_shared_node_is_named() {
    let first = |cores, cpu, role_cpu| {
        let (mut state, mut view) = cluster([(cores, cpu, 30); 3]);
        state.roles.insert(Role::Redis, state.role(Role::Db));
        view.soft.values_mut().for_each(|soft| soft.role_cpu.clear());
        view.soft.get_mut(&NodeId(1)).unwrap().role_cpu = role_cpu;
        let tier = tiers(&state, &view).remove(0);
        format!("{} {}", tier.tier, tier.bottleneck)
    };
    let (db, redis) = (threads(Some(Role::Db), 100, 50), Some(Role::Redis));
    assert_eq!(first(4, 0.95, vec![db, threads(redis, 3000, 400)]), "redis cpu");
    assert_eq!(first(32, 0.05, vec![db, threads(redis, 980, 980)]), "redis thread");
    let shared = threads(None, 990, 990);
    assert_eq!(first(32, 0.05, vec![db, threads(redis, 300, 300), shared]), "redis thread");
}

#[test]
fn a_busy_postgresql_is_advised_to_read_from_its_replicas() {
    let (mut state, view) = cluster([(4, 0.5, 30); 3]);
    state.databases.get_mut("photos").unwrap().kind = StoreKind::Postgres;
    let mut advice = |replica_reads: bool| {
        let mut release = release("photos", 1, 1);
        let db = serde_json::json!({ "replicas": 2, "replica_reads": replica_reads });
        release.manifest.db = serde_json::from_value(db).unwrap();
        let app = crate::state::AppRecord {
            current: Some(1),
            releases: [(1, release)].into(),
            ..Default::default()
        };
        state.apps.insert("photos".to_owned(), app);
        tiers(&state, &view).remove(0).next
    };
    assert_eq!(advice(false), "deploy photos with `[db] reads = \"replicas\"`");
    assert_eq!(advice(true), "add a node, then `ctl shard split photos`");
}

#[test]
fn a_tier_is_not_blamed_for_other_programs_on_its_machines() {
    for (host, bottleneck) in [((4, 0.95, 30), "cpu"), ((4, 0.1, 95), "disk")] {
        let (state, mut view) = cluster([host; 3]);
        for soft in view.soft.values_mut() {
            soft.role_cpu = vec![threads(Some(Role::Db), 20, 10)];
            soft.replica_use[0].bytes = 1;
        }
        let tiers = tiers(&state, &view);
        assert_eq!(tiers[0].bottleneck, bottleneck);
        assert!(tiers.iter().all(|it| it.other_load && !it.next.contains("ctl")), "{tiers:?}");
    }
}
