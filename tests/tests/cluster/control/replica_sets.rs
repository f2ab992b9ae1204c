//! Stores whose shards are on different nodes, and what their replicas report to the scheduler.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use lapin::options::{BasicGetOptions, BasicPublishOptions, QueueDeclareOptions};
use lapin::{BasicProperties, ConnectionProperties};
use rung_test_support::skipped;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::sql::{Door, texts};
use rung_tests::workload::on_door;
use rung_tests::{Cluster, eventually, http, postgres};
use tokio::runtime::Runtime;

use crate::disaster::file;
use crate::durable_redis::{self, NODES};

const TABLES: &str = "CREATE TABLE kinds (id int PRIMARY KEY);
    CREATE TABLE items (id bigint PRIMARY KEY, kind int REFERENCES kinds);
    COMMENT ON TABLE kinds IS 'shard: reference';
    COMMENT ON TABLE items IS 'shard key: id';
    INSERT INTO kinds VALUES (1);
    INSERT INTO items SELECT n, 1 FROM generate_series(1, 300) AS n";
const COUNT: &str = "SELECT count(*) FROM items JOIN kinds ON kinds.id = kind";

#[track_caller]
fn ctl(cluster: &Cluster, node: &str, line: &str) {
    cluster.ctl_of(node, &Vec::from_iter(line.split(' '))).expect(0);
}

#[track_caller]
fn sql(door: &Door, text: &str) -> String {
    on_door(door, async |client| client.rows(text).await).expect(text).concat().concat()
}

/// The sum of a gauge over the replicas of a store.
fn gauge(cluster: &Cluster, name: &str, store: &str) -> u64 {
    let prefix = format!("rung_db_copy_{name}{{database=\"{store}\"");
    let of_node = |node: &String| -> u64 {
        let admin = SocketAddr::from((cluster.ip(node), 7401));
        let text = http::get(admin, &admin.to_string(), "/metrics").unwrap().text();
        let lines = text.lines().filter(|line| line.starts_with(&prefix));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    cluster.running().iter().map(of_node).sum()
}

// test: slice
#[test]
fn a_database_works_when_no_node_has_two_of_its_shards_and_while_they_move() {
    let mut cluster = Cluster::builder().nodes(3).dcs(&["east"]).start();
    cluster.deploy_hello(&Hello { instances: 1, web: "[db]\nreplicas = 0", ..Hello::default() });
    let doors = NODES.map(|node| cluster.doors(node, "hello"));
    sql(&doors[0].write, TABLES);
    for line in ["scale db --pool 3", "shard split hello", "shard split hello", "rebalance"] {
        ctl(&cluster, "n1", line);
    }
    eventually("the shards are on disjoint nodes", SOON, || {
        let alone = cluster.status().db.into_iter().filter(|it| it.replicas.is_empty());
        alone.filter_map(|it| it.primary).collect::<BTreeSet<_>>().len() == 3
    });
    sql(&doors[1].write, "ALTER TABLE items ADD COLUMN note text");
    sql(&doors[2].write, "INSERT INTO kinds VALUES (2)");
    sql(&doors[0].write, "UPDATE items SET kind = 2, note = 'new' WHERE id = 8");

    ctl(&cluster, "n1", "db scrub hello");
    assert!(cluster.status().db.iter().all(|it| it.scrub.is_some()));
    let backup = cluster.dir().join("hello.db").display().to_string();
    ctl(&cluster, "n2", &format!("db backup hello --to {backup}"));
    sql(&doors[0].write, "DELETE FROM items WHERE id = 7");
    ctl(&cluster, "n3", &format!("db restore hello {backup} --replace"));

    let should_stop = Arc::new(AtomicBool::new(false));
    let readers = doors.map(|doors| {
        let should_stop = Arc::clone(&should_stop);
        std::thread::spawn(move || {
            on_door(&doors.read, async |client| {
                while !should_stop.load(Relaxed) {
                    assert_eq!(client.rows(COUNT).await?, [["300"]]);
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Ok(())
            })
        })
    });
    for line in ["node drain n2", "node uncordon n2", "node drain n1"] {
        ctl(&cluster, "n3", line);
    }
    should_stop.store(true, Relaxed);
    readers.into_iter().for_each(|reader| reader.join().unwrap().expect("no read fails"));
}

// test: slice
#[test]
fn a_removed_replica_finishes_its_read_only_transactions() {
    let cluster = Cluster::builder().nodes(4).start();
    cluster.create_database("shop", 2);
    let node = cluster.wait_level("shop").remove(0);
    let (doors, runtime) = (cluster.doors(&node, "shop"), Runtime::new().unwrap());
    sql(&doors.write, TABLES);
    let session = runtime.block_on(doors.read.connect()).unwrap();
    let query = |text: &str| texts(&runtime.block_on(session.client.simple_query(text)).unwrap());
    query("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY");
    assert_eq!(query(COUNT), [["300"]]);

    std::thread::scope(|scope| {
        scope.spawn(|| ctl(&cluster, "n1", &format!("node drain {node}")));
        let mut id = 300;
        eventually("the replica no longer receives writes", SOON, || {
            id += 1;
            sql(&doors.write, &format!("INSERT INTO items VALUES ({id}, 1)"));
            let shard = cluster.status().db.remove(0);
            let replica = shard.replicas.iter().find(|it| it.node == node).expect("the replica");
            !replica.votes && replica.position + 10 < shard.position
        });
        assert_eq!(sql(&doors.read, COUNT), id.to_string());
        assert_eq!(query(COUNT), [["300"]]);
        query("COMMIT");
    });
}

// test: slice
#[test]
fn replicas_report_their_size_and_the_clients_that_a_handover_would_interrupt() {
    const STORES: [&str; 4] = ["hello", "accounts", "queue/hello", "redis/hello"];
    if skipped(postgres::missing()) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(2).start();
    let web = "[db]\nreplicas = 0\n[queue]\n[redis]\n[files]\nreplicas = 0";
    cluster.deploy_hello(&Hello { instances: 1, web, ..Hello::default() });
    cluster.create_database_on("postgres", "accounts", 0);
    ctl(&cluster, "n1", "rebalance off");
    let upload = file(&cluster, "upload", &"x".repeat(2 << 20));
    ctl(&cluster, "n1", &format!("files cp {upload} hello:upload"));
    let expect_busy = |busy: u64| {
        for store in STORES {
            eventually(&format!("{store} has {busy} busy primaries"), SOON, || {
                gauge(&cluster, "bytes", store) > 0 && gauge(&cluster, "busy", store) == busy
            });
        }
    };

    let node = if cluster.primary("accounts", &[]) == "n1" { "n2" } else { "n1" };
    let runtime = Runtime::new().unwrap();
    let [embedded, server] = ["hello", "accounts"]
        .map(|database| runtime.block_on(cluster.doors(node, database).write.connect()).unwrap());
    let redis = redis::Client::open(durable_redis::url(&cluster, node, "hello")).unwrap();
    let (mut redis, url) = (redis.get_connection().unwrap(), cluster.queue_url(node, "hello"));
    redis::cmd("WATCH").arg("key").exec(&mut redis).unwrap();
    let (_connection, _channel, job) = runtime.block_on(async {
        embedded.client.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
        server.client.batch_execute("BEGIN; SELECT 1").await.unwrap();
        let amqp = lapin::Connection::connect(&url, ConnectionProperties::default()).await.unwrap();
        let (channel, durable) =
            (amqp.create_channel().await.unwrap(), QueueDeclareOptions::durable());
        channel.queue_declare("mail".into(), durable, Default::default()).await.unwrap();
        channel.confirm_select(Default::default()).await.unwrap();
        let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
        let sent = channel.basic_publish("".into(), "mail".into(), options, b"job", properties);
        sent.await.unwrap().await.unwrap();
        let job = channel.basic_get("mail".into(), BasicGetOptions::default()).await.unwrap();
        (amqp, channel, job.unwrap())
    });
    expect_busy(1);

    // The connections stay open.
    redis::cmd("UNWATCH").exec(&mut redis).unwrap();
    runtime.block_on(async {
        embedded.client.batch_execute("SELECT pg_advisory_unlock(1)").await.unwrap();
        server.client.batch_execute("COMMIT").await.unwrap();
        job.delivery.ack(Default::default()).await.unwrap();
    });
    expect_busy(0);
    runtime.block_on(server.client.batch_execute("LISTEN news")).unwrap();
    eventually("a listener counts", SOON, || gauge(&cluster, "busy", "accounts") == 1);
    assert!((2 << 20..3 << 20).contains(&gauge(&cluster, "bytes", "files/hello")));
}
