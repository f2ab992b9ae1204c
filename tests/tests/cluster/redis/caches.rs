//! An app's cache while nodes of it come and go.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use rung_api::{CacheNode, CacheOverview};
use rung_proto::Role;
use rung_test_support::skipped;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::wait::eventually;
use rung_tests::{Cluster, clients};

const APP: &str = "hello";
const KEYS: u32 = 600;

/// A program that uses the cache through redis-py.
struct Pages {
    process: Child,
    ask: ChildStdin,
    told: BufReader<ChildStdout>,
}

#[derive(Debug)]
struct Round {
    hits: u32,
    failed: u32,
}

impl Pages {
    fn start(url: &str) -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/redis_client.py");
        let mut command = Command::new(clients::python());
        command.args([script, url, &KEYS.to_string()]).env("PYTHONDONTWRITEBYTECODE", "1");
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python3 runs");
        let (ask, told) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        Self { process, ask, told: BufReader::new(told) }
    }

    /// Asks for every page once, and fills in those that are missing.
    fn round(&mut self) -> Round {
        self.ask.write_all(b"\n").unwrap();
        let mut line = String::new();
        self.told.read_line(&mut line).unwrap();
        println!("{}", line.trim());
        let told: serde_json::Value = serde_json::from_str(&line).unwrap();
        let count = |name: &str| told[name].as_u64().unwrap() as u32;
        Round { hits: count("hits"), failed: count("failed") }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn overview(cluster: &Cluster, node: &str) -> CacheOverview {
    serde_json::from_str(&cluster.ctl_of(node, &["cache", "-o", "json"]).expect(0).stdout).unwrap()
}

// test: default
#[test]
fn losing_a_node_loses_its_part_of_the_keys_and_no_service() {
    if skipped(clients::missing()) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(3).dcs(&["east"]).alone().start();
    cluster.deploy_hello(&Hello {
        web: "\n[cache]\nmemory = \"16MB\"\nheadroom = \"90%\"",
        ..Hello::default()
    });
    cluster.ctl(&["scale", "cache", "3"]).expect(0);
    let killed = cluster.running().into_iter().find(|node| *node != cluster.leader()).unwrap();
    let asked = cluster.running().into_iter().find(|node| *node != killed).unwrap();
    eventually("three nodes share the slots", SOON, || overview(&cluster, &asked).nodes.len() == 3);

    let mut pages = Pages::start(&cluster.cache_url(&asked, APP));
    assert_eq!(pages.round().hits, 0);
    let full = pages.round();
    assert_eq!((full.hits, full.failed), (KEYS, 0));

    // Keys go with the role, to fewer nodes and to more.
    for count in [1, 3] {
        cluster.ctl(&["scale", "cache", &count.to_string()]).expect(0);
        eventually("every key is where it belongs", SOON, || {
            let nodes = overview(&cluster, &asked).nodes;
            let keys: u64 = nodes.iter().flat_map(|node| &node.apps).map(|app| app.keys).sum();
            let has_some = |node: &CacheNode| node.apps.iter().any(|app| app.keys > 0);
            nodes.len() == count && nodes.iter().all(has_some) && keys == u64::from(KEYS)
        });
        let moved = pages.round();
        assert_eq!((moved.hits, moved.failed), (KEYS, 0), "with {count} nodes");
    }

    eventually("who asks is told what the node's loss costs", SOON, || {
        let answer = cluster.ctl_of(&asked, &["can-lose", &killed]);
        answer.says("the cache of hello would lose") && answer.says(&format!("of {KEYS} keys"))
    });
    cluster.kill(&killed);
    let after = pages.round();
    assert_eq!(after.failed, 0, "a command failed on its second connection as well");
    assert!(after.hits > KEYS / 2 && after.hits < KEYS * 4 / 5, "{} of {KEYS}", after.hits);
    assert_eq!(pages.round().hits, KEYS, "the cache is full again");

    cluster.restart(&killed);
    eventually("three nodes share the slots", SOON, || overview(&cluster, &asked).nodes.len() == 3);
    let back = pages.round();
    assert!(back.failed == 0 && back.hits > KEYS / 2, "{back:?}");
    assert_eq!(pages.round().hits, KEYS);
    assert!(cluster.status().cluster.roles.contains_key(&Role::Cache));

    // What somebody sets on one node, everybody finds on the others.
    cluster.ctl_of(&asked, &["cache", "set", APP, "banner", "hello"]).expect(0);
    let found = cluster.ctl_of(&killed, &["cache", "get", APP, "banner"]).expect(0);
    assert_eq!(found.stdout, "hello\n");
    cluster.ctl(&["cache", "flush", APP]).expect(0);
    assert_eq!(pages.round().hits, 0);

    // Who limits a node limits its apps.
    let limits = |cluster: &Cluster| -> BTreeSet<u64> {
        let nodes = overview(cluster, &asked).nodes;
        nodes.iter().flat_map(|node| &node.apps).map(|app| app.limit >> 20).collect()
    };
    cluster.ctl(&["cache", "limit", "1MB"]).expect(0);
    eventually("the limit counts everywhere", SOON, || limits(&cluster) == [1].into());
    cluster.ctl(&["cache", "set", APP, "large", &"x".repeat(120_000)]).expect(0);
    eventually("the doctor says that there is little room", SOON, || {
        cluster.ctl(&["doctor"]).stdout.contains("90% should be free")
    });
    cluster.ctl(&["cache", "limit", "--none"]).expect(0);
    eventually("nobody limits it", SOON, || limits(&cluster) == [16].into());

    let url = cluster.cache_url(&asked, APP);
    clients::run_on_cache(&url, "cache_client.py").saying("redis-py");
    clients::run_on_cache(&url, "cache_client.js").saying("node-redis");
}

// test: slice
#[test]
fn a_graceful_restart_hands_the_keys_over() {
    // With two data centers the only cache node can move to the other one.
    let mut cluster = Cluster::builder().nodes(3).dcs(&["east", "west"]).alone().start();
    cluster.deploy_hello(&Hello { web: "\n[cache]", ..Hello::default() });
    let connect = |cluster: &Cluster, node: &str| {
        let client = redis::Client::open(cluster.cache_url(node, APP)).unwrap();
        client.get_connection().unwrap()
    };
    let owner = |cluster: &Cluster, asked: &str| {
        let nodes = overview(cluster, asked).nodes;
        (nodes.len() == 1).then(|| nodes[0].node.clone())
    };
    let keys: Vec<String> = (0..KEYS).map(|number| format!("list-{number}")).collect();
    for round in 1..=2 {
        let stopped = owner(&cluster, "n1").expect("one node has the role");
        let other = cluster.running().into_iter().find(|node| *node != stopped).unwrap();
        let mut connection = connect(&cluster, &other);
        let mut pushes = redis::pipe();
        keys.iter().for_each(|key| _ = pushes.rpush(key, "job"));
        let lengths: Vec<u32> = pushes.query(&mut connection).unwrap();
        assert_eq!(lengths, [round; KEYS as usize]);

        assert_eq!(cluster.stop(&stopped), Some(0));
        let found: u32 = redis::cmd("EXISTS").arg(&keys).query(&mut connection).unwrap();
        assert_eq!(found, KEYS, "on the same connection, after {stopped} has stopped");
        cluster.restart(&stopped);
        cluster.wait_settled();
        eventually("the restarted node knows its successor", SOON, || {
            owner(&cluster, &stopped).is_some_and(|owner| owner != stopped)
        });
    }
}
