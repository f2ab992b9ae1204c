//! Nodes that are removed while they are down, together with the majority of a database.

use rung_api::NodeState;
use rung_tests::cluster::SOON;
use rung_tests::process::signal;
use rung_tests::{Cluster, eventually};

// test: slice
#[test]
fn removed_nodes_exit_when_they_reach_a_member_although_they_reach_each_other() {
    let mut cluster = Cluster::builder().nodes(4).start();
    cluster.ctl(&["role", "add", "n1", "control"]).expect(0);
    cluster.ctl(&["scale", "control", "1"]).expect(0);
    let lost = ["n2", "n3", "n4"].map(String::from);
    for node in &lost {
        cluster.ctl(&["role", "add", node, "db"]).expect(0);
    }
    cluster.create_database("shop", 2);
    eventually("all replicas vote", SOON, || {
        lost.iter().all(|node| !cluster.ctl(&["can-lose", node]).says("shop"))
    });
    cluster.kill_all(&lost);
    for node in &lost {
        cluster.wait_state(node, NodeState::Down);
    }
    cluster.ctl(&["node", "remove", "n2"]).expect(0);
    for node in ["n3", "n4"] {
        cluster.ctl(&["node", "remove", node]).expect(5).saying("shop/0 would have");
        cluster.ctl(&["node", "remove", node, "--accept-data-loss", "--confirm-fenced"]).expect(0);
    }
    let refuses_to_start = |cluster: &Cluster, node: &str| {
        let data = cluster.data(node);
        cluster.refused(&["--data", data.to_str().unwrap()]).expect(1).saying("was removed");
        assert!(data.join("wal").read_dir().unwrap().next().is_some());
    };
    refuses_to_start(&cluster, "n2");

    signal(cluster.pid("n1"), "STOP");
    cluster.restart("n3");
    cluster.restart("n4");
    eventually("the removed nodes see each other", SOON, || {
        let nodes = cluster.status_of("n3").map(|status| status.nodes).unwrap_or_default();
        nodes.iter().any(|node| node.name == "n4" && node.state == NodeState::Alive)
    });
    signal(cluster.pid("n1"), "CONT");
    eventually("they exit", SOON, || cluster.running() == ["n1"]);

    cluster.kill("n1");
    refuses_to_start(&cluster, "n3");
}
