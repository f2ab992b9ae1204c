//! An app in three distant data centers runs at its home, which moves as a whole.

use std::process::Command;
use std::time::Duration;

use rung_tests::app::Hello;
use rung_tests::check::{registers, rows};
use rung_tests::cluster::SOON;
use rung_tests::workload::{Mix, Workload, make_tables, read_latest_rows};
use rung_tests::{Cluster, eventually, http, run, until};

const APP: &str = "hello";
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const MIX: Mix = Mix { writers: 1, registers: 1, pause: Duration::from_millis(50), ..Mix::WRITERS };

fn cache(cluster: &Cluster, node: &str, command: &str) -> String {
    let mut client = Command::new("redis-cli");
    client.args(["-u", &cluster.cache_url(node, APP)]).args(command.split(' '));
    run(&mut client, SOON).expect(0).stdout.trim().to_owned()
}

/// Waits until the primary, the cache and the requests of every load balancer are on the home's
/// only node, and returns that.
fn gathered(cluster: &Cluster) -> String {
    until("the app is at its home", 3 * SOON, || {
        let (running, home) = (cluster.running(), cluster.app(APP).home?);
        let node = running.iter().find(|node| cluster.node(node).dc == home)?;
        let is_at_home = |through: &String| {
            let page = http::get(cluster.http(through), "hello.test", "/");
            let key = cluster.ctl_of(through, &["cache", "locate", APP, "price", "-o", "json"]);
            page.is_ok_and(|it| it.text().contains(&home)) && key.expect(0).json()["node"] == **node
        };
        let has_primary = cluster.shard(APP, &[])?.primary.as_ref() == Some(node);
        (has_primary && running.iter().all(is_at_home)).then(|| node.clone())
    })
}

// test: slice
#[test]
fn a_home_moves_with_its_cache_and_returns_after_it_was_lost() {
    let builder = Cluster::builder().nodes(3).alone().dcs(&["east", "west", "north"]);
    let mut cluster = builder.argument("--simulate-links").start();
    cluster.ctl(&["scale", "lb", "3"]).expect(0);
    cluster.ctl(&["scale", "cache", "3"]).expect(0);
    cluster.deploy_hello(&Hello { instances: 3, web: "[db]\n[cache]", ..Hello::default() });
    cluster.wait_serving(APP, 2);
    assert_eq!(cache(&cluster, "n1", "MSET price 10 a 1 b 2 c 3"), "OK");
    for [one, other] in [["east", "west"], ["east", "north"], ["west", "north"]] {
        cluster.ctl(&["chaos", "link", one, other, "--delay", "10ms", "--for", "10m"]).expect(0);
    }
    let first = gathered(&cluster);
    let doors = NODES.map(|node| cluster.doors(node, APP));
    make_tables(&doors[0].write, &MIX);
    let (writers, visitors) = (Workload::start(&doors, MIX), cluster.load(2));

    let second = if first == "n3" { "n2" } else { "n3" };
    for (price, node) in (11..).zip([second, &first, second]) {
        cluster.ctl(&["app", "home", APP, &cluster.node(node).dc]).expect(0);
        assert_eq!(cache(&cluster, "n1", "INCR price"), price.to_string());
        assert_eq!(gathered(&cluster), node);
        for node in NODES {
            assert_eq!(cache(&cluster, node, "MGET price a b c"), format!("{price}\n1\n2\n3"));
        }
    }
    visitors.stop().expect_no_failure("the moves of the home");

    eventually("the home can be lost", SOON, || cluster.ctl(&["can-lose", second]).code == 0);
    cluster.kill(second);
    assert_ne!(gathered(&cluster), second);
    assert_eq!(cache(&cluster, "n1", "SET price 20"), "OK");
    // The restarted node forgets its simulated delays.
    for dc in ["east", "west", "north"] {
        cluster.ctl(&["dc", "region", dc, dc]).expect(0);
    }
    cluster.restart(second);
    eventually("the app has returned", 3 * SOON, || gathered(&cluster) == second);
    assert_eq!(cache(&cluster, "n1", "GET price"), "20");
    writers.go_on_for(20);
    let records = writers.stop();
    let stored = read_latest_rows(&doors[0].write).expect("the rows");
    assert_eq!(rows::check(&records.rows, &stored).faults, []);
    assert_eq!(registers::check(&records.registers), []);
}
