//! Outages that no failover resolves: a cut link, and the loss of one of two servers.

use std::process::Command;

use rung_api::NodeState;
use rung_tests::cluster::SOON;
use rung_tests::process::{Run, run};
use rung_tests::{Cluster, eventually};

const DATABASE: &str = "shop";

fn psql(url: &str, sql: &str) -> Run {
    run(Command::new("psql").args(["-X", "-qAt", "-c", sql, url]), SOON)
}

// test: slice
#[test]
fn the_primary_of_two_servers_serves_reads_alone_and_one_command_recovers_it() {
    let mut cluster = Cluster::builder().nodes(2).start();
    cluster.create_database(DATABASE, 1);
    cluster.ctl(&["status"]).expect(0).saying("add a third node");
    let primary = cluster.primary(DATABASE, &[]);
    let (url, other) = (cluster.url(&primary, DATABASE), if primary == "n1" { "n2" } else { "n1" });
    psql(&url, "CREATE TABLE item (n int); INSERT INTO item VALUES (1)").expect(0);
    cluster.kill(other);
    cluster.wait_state(other, NodeState::Down);

    psql(&url, "SET statement_timeout = '1s'; INSERT INTO item VALUES (2)").expect(1);
    for query in ["SELECT n FROM item", "BEGIN; SELECT n FROM item; COMMIT"] {
        assert_eq!(psql(&url, query).expect(0).stdout, "1\n");
    }
    cluster.ctl(&["recover", "--all"]).expect(5).saying("--accept-data-loss --confirm-fenced");
    let recover = ["recover", "--all", "--accept-data-loss", "--confirm-fenced"];
    cluster.ctl(&recover).expect(0).saying("recovered shop/0");
    psql(&url, "INSERT INTO item VALUES (3)").expect(0);
    cluster.ctl(&recover).expect(0).saying("nothing to do");
}

// test: slice
#[test]
fn both_ends_of_a_cut_link_write_through_the_third_data_center() {
    let builder = Cluster::builder().nodes(3).dcs(&["east", "west", "north"]);
    let cluster = builder.argument("--simulate-links").start();
    let mut urls = Vec::new();
    for (engine, database) in [("embedded", "small"), ("postgres", "large")] {
        cluster.create_database_on(engine, database, 2);
        cluster.ctl(&["promote", "n1", "--database", database]).expect(0);
        psql(&cluster.url("n1", database), "CREATE TABLE item (n int)").expect(0);
        urls.extend(["n1", "n2"].map(|node| cluster.url(node, database)));
    }
    let cut = |time| ["chaos", "link", "east", "west", "--cut", "--for", time];
    let is_reported = |node| {
        cluster.ctl_of(node, &["doctor"]).says("the link between n1 in east and n2 in west is down")
    };
    cluster.ctl_of("n3", &cut("10m")).expect(0);
    eventually("n3 leads, and n2 follows it", SOON, || {
        cluster.status_of("n3").is_some_and(|status| {
            let primaries = status.db.iter().map(|shard| &shard.primary);
            let mut replicas = status.db.iter().flat_map(|shard| &shard.replicas);
            primaries.chain([&status.cluster.leader]).all(|node| node.as_deref() == Some("n3"))
                && replicas.all(|replica| replica.state == "serving")
        })
    });
    eventually("all nodes name the link", SOON, || ["n1", "n2", "n3"].into_iter().all(is_reported));
    for url in &urls {
        eventually("a write succeeds", SOON, || psql(url, "INSERT INTO item VALUES (1)").code == 0);
    }
    cluster.ctl_of("n3", &cut("1s")).expect(0);
    eventually("the link is up", SOON, || !is_reported("n3"));
}
