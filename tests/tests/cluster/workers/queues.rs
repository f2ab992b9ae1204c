//! No confirmed job is lost while the nodes that keep it die.

use std::fs;
use std::time::Instant;

use lapin::options::{BasicPublishOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Connection, ConnectionProperties};
use rung_test_support::{size, skipped};
use rung_tests::amqp::Amqp;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::jobs::JobLoad;
use rung_tests::{Cluster, clients, until};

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

// test: default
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

// test: slice
#[test]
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

// test: slice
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
    rung_tests::run(&mut client, SOON).expect(0);
}

/// Declares the non-durable queue `mail`, publishes to it, and returns its previous length.
fn add_mail(cluster: &Cluster, node: &str) -> u32 {
    let url = cluster.queue_url(node, APP);
    let add = async {
        let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        let (options, table) = (QueueDeclareOptions::default(), FieldTable::default());
        let queue = channel.queue_declare("mail".into(), options, table).await?;
        let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
        channel.basic_publish("".into(), "mail".into(), options, b"job", properties).await?;
        connection.close(200, "".into()).await?;
        Ok::<_, lapin::Error>(queue.message_count())
    };
    tokio::runtime::Runtime::new().unwrap().block_on(add).unwrap()
}

// test: slice
#[test]
fn a_non_durable_queue_survives_a_promotion_and_the_stop_of_its_leader() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.deploy_hello(&Hello { web: "\n[queue]", instances: 1, ..Hello::default() });
    assert_eq!(add_mail(&cluster, "n1"), 0);
    let target = if cluster.queue_leader(APP, &[]) == "n2" { "n3" } else { "n2" };
    until("the replica is promoted", SOON, || {
        (cluster.ctl(&["promote", target, "--database", "queue/hello"]).code == 0).then_some(())
    });
    assert_eq!(add_mail(&cluster, "n1"), 1);
    cluster.stop(target);
    assert_eq!(add_mail(&cluster, "n1"), 2);
}

/// Publishes jobs one at a time.
fn publish(cluster: &Cluster, app: &str, jobs: u64, bytes: usize) {
    let (url, body) = (cluster.queue_url("n1", app), vec![b'x'; bytes]);
    let publish = async {
        let mut client = Amqp::open(&url, "jobs").await.unwrap();
        for _ in 0..jobs {
            client.publish(&body);
            client.confirmed().await.unwrap();
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(SOON, publish).await.unwrap() });
}

/// The number of context switches of each broker thread.
fn broker_switches(pid: u32) -> Vec<u64> {
    let switches = |status: String| {
        let counts = status.lines().filter_map(|line| line.split_once("ctxt_switches:"));
        counts.map(|(_, count)| count.trim().parse::<u64>().unwrap()).sum::<u64>()
    };
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let statuses = threads.filter_map(|it| fs::read_to_string(it.path().join("status")).ok());
    statuses.filter(|status| status.starts_with("Name:\trung-broker")).map(switches).collect()
}

// test: slice
#[test]
fn apps_use_separate_broker_threads_and_small_checkpoints() {
    const JOBS: u64 = 100;
    let mut cluster = Cluster::builder().nodes(1).argument("--data-threads=3").start();
    for name in ["one", "two"] {
        cluster.deploy_hello(&Hello { name, web: "\n[queue]", instances: 1, ..Hello::default() });
        publish(&cluster, name, JOBS, 1);
    }
    let switches = broker_switches(cluster.pid("n1"));
    assert_eq!(switches.len(), 3);
    assert_eq!(switches.iter().filter(|count| **count >= JOBS / 2).count(), 2, "{switches:?}");

    // Only a checkpoint grows the main file, and a database would start none this early.
    publish(&cluster, "one", 12, 512 << 10);
    until("a checkpoint is taken", SOON, || {
        let replicas = fs::read_dir(cluster.data("n1").join("db")).unwrap().flatten();
        let mut files = replicas.flat_map(|it| it.path().join("files/pages-1.db").metadata());
        files.find(|file| file.len() > 1 << 20).map(drop)
    });
}
