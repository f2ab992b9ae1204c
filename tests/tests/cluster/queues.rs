//! No confirmed job is lost while the nodes that keep it die.

use std::time::Instant;

use rung_test_support::{size, skipped};
use rung_tests::app::Hello;
use rung_tests::jobs::JobLoad;
use rung_tests::{Cluster, clients};

const APP: &str = "hello";

fn start() -> (Cluster, JobLoad) {
    let mut cluster = Cluster::builder().nodes(3).alone().start();
    cluster.deploy_hello(&Hello { web: "\n[queue]", ..Hello::default() });
    let nodes = cluster.running();
    let urls: Vec<String> = nodes.iter().map(|node| cluster.queue_url(node, APP)).collect();
    let load = JobLoad::start(&urls);
    load.go_on_for(50);
    (cluster, load)
}

#[test]
fn no_confirmed_job_is_lost_or_doubled_when_leaders_are_killed() {
    let (mut cluster, load) = start();
    for _ in 0..size(2, 3) {
        let leader = cluster.queue_leader(APP, &[]);
        let since = Instant::now();
        cluster.kill(&leader);
        load.next_confirm(since);
        load.go_on_for(50);
        cluster.restart(&leader);
        cluster.wait_settled();
    }
    load.end().expect_sound();
}

#[test]
#[ignore = "long"]
fn confirmed_jobs_survive_the_end_of_all_nodes() {
    let (mut cluster, load) = start();
    let nodes = cluster.running();
    cluster.kill_all(&nodes);
    for node in &nodes {
        cluster.spawn(node, &[]);
    }
    load.go_on_for(50);
    load.end().expect_sound();
}

#[test]
fn a_replay_finds_every_dead_letter_that_was_just_listed() {
    if skipped(clients::missing()) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(1).start();
    cluster.deploy_hello(&Hello { web: "\n[queue]", instances: 1, ..Hello::default() });
    let mut client = clients::client("dead_letters.py");
    client.env("CTL", cluster.program("ctl")).env("RUNG_DATA", cluster.data("n1"));
    client.env("QUEUE_URL", cluster.queue_url("n1", APP));
    rung_tests::run(&mut client, rung_tests::cluster::SOON).expect(0);
}
