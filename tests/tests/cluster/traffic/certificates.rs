//! Certificates renew by themselves.

use std::fs;
use std::time::{Duration, Instant};

use rung_api::NodeState;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http};

const LIFETIME: Duration = Duration::from_secs(12);

fn identities(cluster: &Cluster) -> Vec<Vec<u8>> {
    let names = ["n1", "n2", "n3"];
    let file = |name: &&str| cluster.data(name).join("identity/identity");
    names.iter().map(|name| fs::read(file(name)).expect("an identity")).collect()
}

// test: slice
#[test]
fn certificates_of_seconds_renew_and_a_node_that_was_down_past_its_own_comes_back() {
    let argument = format!("--certificate-lifetime={}", LIFETIME.as_secs());
    let mut cluster = Cluster::builder().nodes(3).argument(&argument).start();
    cluster.deploy_hello(&Hello::default());
    let load = cluster.load(4);
    let start = Instant::now();
    for round in 0..3 {
        let before = identities(&cluster);
        eventually("every node has a new certificate", LIFETIME * 2, || {
            identities(&cluster).iter().zip(&before).all(|(new, old)| new != old)
        });
        let number = (2 + round % 2).to_string();
        cluster.ctl(&["scale", "web", &number]).expect(0);
        assert!(cluster.status().nodes.iter().all(|node| node.state == NodeState::Alive));
    }
    assert!(start.elapsed() > LIFETIME, "the first certificates have expired");
    load.stop().expect_no_failure("renewal of all certificates");
    cluster.ctl(&["doctor", "-o", "json"]).saying("certificate");

    let id = cluster.node("n3").id;
    cluster.kill("n3");
    let killed = Instant::now();
    cluster.wait_state("n3", NodeState::Down);
    eventually("its certificate has expired", LIFETIME * 2, || killed.elapsed() > LIFETIME);
    cluster.restart("n3");
    cluster.wait_settled();
    assert_eq!(cluster.node("n3").id, id);
    eventually("the site answers", SOON, || {
        http::get(cluster.http("n1"), "hello.test", "/").is_ok_and(|answer| answer.status == 200)
    });
}

// test: slice
#[test]
fn a_cluster_that_was_off_for_longer_than_its_certificates_live_starts_again() {
    let argument = format!("--certificate-lifetime={}", LIFETIME.as_secs());
    // The fourth does not vote.
    let mut cluster = Cluster::builder().nodes(4).argument(&argument).start();
    let nodes = cluster.running();
    let off = Instant::now();
    cluster.kill_all(&nodes);
    // As if they had ended right after they joined.
    for node in &nodes {
        std::fs::remove_file(cluster.data(node).join("control/state")).expect("a state");
    }
    eventually("all certificates have expired", LIFETIME * 2, || off.elapsed() > LIFETIME);
    for node in &nodes {
        cluster.spawn(node, &[]);
    }
    cluster.wait_settled();
    eventually("all nodes are alive", SOON, || {
        cluster.status().nodes.iter().all(|node| node.state == NodeState::Alive)
    });
}
