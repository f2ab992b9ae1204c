//! Three nodes read as one server does, and what that costs in messages and syncs.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rung_tests::cluster::SOON;
use rung_tests::process::signal;
use rung_tests::sql::{Door, SqlClient};
use rung_tests::workload::on_door;
use rung_tests::{Cluster, eventually, http};

const DATABASE: &str = "shop";
const READ: &str = "SELECT n FROM t WHERE id = 1";
const WRITE: &str = "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n";

/// A cluster, and the doors of the primary's node and of the two others.
fn start() -> (Cluster, [Door; 3]) {
    let cluster = Cluster::builder().nodes(3).alone().start();
    cluster.create_database(DATABASE, 2);
    let primary = cluster.primary(DATABASE, &[]);
    let mut doors = ["n1", "n2", "n3"].map(|node| cluster.doors(node, DATABASE).write);
    doors.sort_by_key(|door| door.node != primary);
    query(&doors[0], "CREATE TABLE t (id int PRIMARY KEY, n int)").unwrap();
    query(&doors[0], "INSERT INTO t SELECT generate_series(1, 8), 0").unwrap();
    (cluster, doors)
}

fn query(door: &Door, text: &str) -> Option<String> {
    on_door(door, async |client| client.rows(text).await).ok().map(|rows| rows.concat().concat())
}

/// The sum of a node's series of a metric that contain `label`.
fn metric(cluster: &Cluster, node: &str, name: &str, label: &str) -> f64 {
    let admin = SocketAddr::new(cluster.ip(node).into(), 7401);
    let text = http::get(admin, &admin.to_string(), "/metrics").expect("the metrics").text();
    let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

/// Runs a statement `count` times, each after `pause`. Returns the messages and the syncs per
/// statement, on all nodes.
fn cost(cluster: &Cluster, door: &Door, text: &str, count: u32, pause: Duration) -> [f64; 2] {
    let totals = || {
        [("rung_raft_messages_total", DATABASE), ("rung_log_batches_total", "")].map(
            |(name, of)| {
                cluster.running().iter().map(|node| metric(cluster, node, name, of)).sum::<f64>()
            },
        )
    };
    let (before, began) = (totals(), Instant::now());
    let repeat = async |client: &mut SqlClient| {
        for round in 1..=count {
            tokio::time::sleep_until((began + pause * round).into()).await;
            client.rows(text).await?;
        }
        Ok(())
    };
    on_door(door, repeat).unwrap();
    let after = totals();
    // Each node syncs a disk heartbeat every second.
    let syncs = after[1] - before[1] - 3.0 * began.elapsed().as_secs_f64();
    let cost = [after[0] - before[0], syncs].map(|total| total / f64::from(count));
    println!("{text} on {}, every {pause:?}: {cost:.2?} messages and syncs", door.node);
    cost
}

// test: ci, exclusive
#[test]
fn operations_send_only_the_messages_that_they_need() {
    let (cluster, [primary, other, _]) = start();
    let (now, third) = (Duration::ZERO, Duration::from_millis(333));
    let [messages, syncs] = cost(&cluster, &primary, WRITE, 300, now);
    assert!((1.5..5.0).contains(&messages) && syncs < 3.5);
    let [messages, syncs] = cost(&cluster, &primary, WRITE, 15, third);
    assert!(messages <= 8.0 && syncs < 4.0);
    let [messages, syncs] = cost(&cluster, &primary, READ, 500, now);
    assert!(messages < 0.5 && syncs < 0.1);
    let [messages, syncs] = cost(&cluster, &other, READ, 500, now);
    assert!(messages < 1.5 && syncs < 0.1, "a replica reads under grants");
    let [messages, _] = cost(&cluster, &primary, READ, 1, Duration::from_secs(10));
    assert!(messages <= 4.0);
}

fn reads_follow_writes(writer: &Door, reader: &Door) {
    let reads = [
        READ.to_owned(),
        "SELECT max(n) FROM t".to_owned(),
        format!("BEGIN; {READ}; COMMIT"),
        format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {READ}; COMMIT"),
        format!("BEGIN ISOLATION LEVEL SERIALIZABLE; {READ}; COMMIT"),
    ];
    let check = async |writer: &mut SqlClient| {
        let mut reader = SqlClient::new(reader.clone());
        for read in reads.iter().cycle().take(50) {
            assert_eq!(writer.rows(WRITE).await?, reader.rows(read).await?, "{read}");
        }
        Ok(())
    };
    on_door(writer, check).unwrap();
}

// test: ci
#[test]
fn a_default_read_sees_the_writes_of_other_nodes_also_across_shards() {
    let (cluster, [primary, second, third]) = start();
    reads_follow_writes(&primary, &second);
    let replica = cluster.doors(&second.node, DATABASE).read;
    assert_eq!(query(&replica, "SHOW rung.read").unwrap(), "session");
    cluster.ctl(&["shard", "key", DATABASE, "t", "id"]).expect(0);
    cluster.ctl(&["shard", "split", DATABASE]).expect(0);
    reads_follow_writes(&second, &third);
    reads_follow_writes(&third, &primary);
}

// test: ci
#[test]
fn only_reads_that_opt_in_fall_back_and_only_while_there_is_no_primary() {
    let (cluster, [primary, second, default]) = start();
    let last = default.with_settings("SET rung.read = 'prefer-current'");
    assert_eq!(query(&primary, WRITE), query(&last, READ));
    let fallbacks = || metric(&cluster, &last.node, "rung_db_client_reads_total", "fallback");
    let send = |name| [&primary, &second].map(|door| signal(cluster.pid(&door.node), name));
    send("STOP");
    for count in [1.0, 2.0] {
        assert_eq!((query(&last, READ).unwrap().as_str(), fallbacks()), ("1", count));
    }
    assert_eq!(query(&default.with_settings("SET statement_timeout = '1s'"), READ), None);
    send("CONT");
    eventually("the fallback ends", SOON, || {
        let before = fallbacks();
        query(&second, WRITE).and(query(&last, READ)).is_some() && fallbacks() == before
    });
    reads_follow_writes(&second, &last);
}
