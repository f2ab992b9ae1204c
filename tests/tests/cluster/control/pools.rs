//! The commands for pools and rebalancing, on both database engines.

use std::collections::BTreeSet;

use rung_test_support::skipped;
use rung_tests::cluster::SOON;
use rung_tests::workload::on_door;
use rung_tests::{Cluster, eventually, postgres};

fn holders(cluster: &Cluster, database: &str) -> BTreeSet<String> {
    let shard = cluster.shard(database, &[]).expect("the database exists");
    shard.replicas.into_iter().map(|replica| replica.node).chain(shard.primary).collect()
}

fn spread_promote_and_rebalance(engine: &str) {
    let cluster = Cluster::builder().nodes(4).dcs(&["east"]).start();
    let ctl = |line: &str, code| {
        cluster.ctl(&Vec::from_iter(line.split(' '))).expect(code).stdout.clone()
    };
    let sql = |database: &str, text: &str| {
        let door = cluster.doors("n1", database).write;
        on_door(&door, async |client| client.rows(text).await).expect(text).concat()
    };
    ctl("scale db --pool 3", 0);
    for database in ["blog", "shop"] {
        cluster.create_database_on(engine, database, 2);
        sql(database, "CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (7)");
    }
    assert_eq!(holders(&cluster, "blog"), holders(&cluster, "shop"));

    ctl("scale db --pool 4", 0);
    eventually("both have three replicas, on four nodes", SOON, || {
        let [blog, shop] = ["blog", "shop"].map(|database| holders(&cluster, database));
        (blog.len(), shop.len(), blog.union(&shop).count()) == (3, 3, 4)
    });

    ctl("rebalance off", 0);
    let other = (&holders(&cluster, "blog") - &holders(&cluster, "shop")).pop_first().unwrap();
    ctl(&format!("promote {other} --database shop"), 0);
    ctl("scale replicas 0 --database shop", 0);
    eventually("only the promoted node has shop", SOON, || {
        holders(&cluster, "shop") == [other.clone()].into() && holders(&cluster, "blog").len() == 3
    });

    ctl("rebalance unpin", 0);
    eventually("a move is planned", SOON, || {
        cluster.ctl(&["rebalance", "--dry-run"]).stdout.contains(&format!("from {other} to"))
    });
    ctl("rebalance on", 0);
    ctl("rebalance", 0);
    eventually("each node has one replica", SOON, || {
        holders(&cluster, "blog").is_disjoint(&holders(&cluster, "shop"))
    });
    for database in ["blog", "shop"] {
        assert_eq!(sql(database, "SELECT n FROM t"), ["7"]);
    }
}

// test: slice
#[test]
fn embedded_databases_are_spread_promoted_and_rebalanced() {
    spread_promote_and_rebalance("embedded");
}

// test: slice
#[test]
fn postgresql_databases_are_spread_promoted_and_rebalanced() {
    if skipped(postgres::missing()) {
        return;
    }
    spread_promote_and_rebalance("postgres");
}
