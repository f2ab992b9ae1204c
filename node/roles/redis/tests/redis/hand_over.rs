//! Subscriptions, keyspace notifications and blocked reads across a change of the primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use rung_journal::Limits;

use crate::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_get_each_message_once_through_planned_handovers() {
    let cluster = Cluster::start(Limits::default()).await;
    cluster.promote(1).await;
    let (published, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut readers = Vec::new();
    for (node, subscribe, prefix) in [
        (0, "SUBSCRIBE news", "*3 message news"),
        (1, "PSUBSCRIBE ne*", "*4 pmessage ne* news"),
        (2, "SUBSCRIBE other news", "*3 message news"),
    ] {
        let mut client = cluster.client(node).await;
        client.send(subscribe).await.unwrap();
        for _ in subscribe.split(' ').skip(1) {
            client.reply().await.unwrap();
        }
        readers.push(tokio::spawn(async move {
            for number in 0.. {
                let message = client.reply().await.unwrap();
                if message == format!("{prefix} end") {
                    return number;
                }
                assert_eq!(message, format!("{prefix} {number}"));
            }
            unreachable!("the messages end")
        }));
    }
    let mut idle = cluster.client(0).await;
    idle.call("SSUBSCRIBE quiet").await;
    let (mut client, count, stop) = (cluster.client(2).await, published.clone(), is_over.clone());
    let publisher = tokio::spawn(async move {
        while !stop.load(SeqCst) {
            assert_eq!(client.call(&format!("PUBLISH news {}", count.load(SeqCst))).await, ":3");
            count.fetch_add(1, SeqCst);
        }
        client.call("PUBLISH news end").await;
        client.call("SPUBLISH quiet first").await;
    });
    for node in [2, 0, 1, 0] {
        cluster.promote(node).await;
        let enough = published.load(SeqCst) + 20;
        cluster.route_until(|| published.load(SeqCst) > enough || publisher.is_finished()).await;
    }
    is_over.store(true, SeqCst);
    publisher.await.unwrap();
    for reader in readers {
        assert_eq!(reader.await.unwrap(), published.load(SeqCst));
    }
    assert_eq!(idle.reply().await.unwrap(), "*3 smessage quiet first");
    assert_eq!(idle.call("SUNSUBSCRIBE").await, "*3 sunsubscribe quiet :0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_closes_subscribers_but_retains_the_notification_setting() {
    let mut cluster = Cluster::start(Limits::default()).await;
    cluster.promote(1).await;
    let (mut client, mut subscriber) = (cluster.client(0).await, cluster.client(0).await);
    client.call("CONFIG SET notify-keyspace-events Ex").await;
    subscriber.call("SUBSCRIBE __keyevent@0__:expired").await;
    cluster.promote(2).await;
    client.call("SET hold 1 PX 1").await;
    assert_eq!(subscriber.reply().await.unwrap(), "*3 message __keyevent@0__:expired hold");
    cluster.nodes[2].reload().await;
    assert!(subscriber.reply().await.is_err());
    let setting = "CONFIG GET notify-keyspace-events";
    assert_eq!(client.call(setting).await, "*2 notify-keyspace-events xE");
    assert_eq!(client.call("PUBSUB CHANNELS").await, "*0");
    client.call("CONFIG SET notify-keyspace-events ").await;
    cluster.promote(0).await;
    assert_eq!(client.call(setting).await, "*2 notify-keyspace-events ");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_format_a_handover_closes_subscribers() {
    let cluster = Cluster::start(Limits::default()).await;
    cluster.nodes.iter().for_each(|node| node.replica.set_format(21));
    cluster.promote(0).await;
    cluster.promote(1).await;
    let mut subscriber = cluster.client(0).await;
    subscriber.call("SUBSCRIBE news").await;
    cluster.promote(2).await;
    assert!(subscriber.reply().await.is_err());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_xread_gets_the_entries_since_it_first_blocked() {
    let cluster = Cluster::start(Limits::default()).await;
    cluster.promote(1).await;
    let (mut reader, mut writer) = (cluster.client(0).await, cluster.client(2).await);
    writer.call("XADD log 1 old 1").await;
    reader.send_all(&["XREAD BLOCK 0 STREAMS log $", "PING"]).await.unwrap();
    while !writer.call("INFO clients").await.contains("blocked_clients:1") {}
    // The reader's relay got its frame no later than this reply.
    cluster.client(0).await.call("SET barrier 1").await;
    // The reader's node does not learn of the new primary until the entry exists.
    cluster.nodes[1].shard().hand_over(cluster.nodes[2].id, crate::cluster::TIMEOUT).await.unwrap();
    cluster.route(2, 2);
    writer.call("XADD log 2 new 1").await;
    cluster.announce().await;
    assert_eq!(reader.reply().await.unwrap(), "*1 *2 log *1 *2 2-0 *2 new 1");
    assert_eq!(reader.reply().await.unwrap(), "+PONG");
    cluster.stop().await;
}
