//! Non-durable queues survive a handover. After a crash, their clients are disconnected.

use lapin::options::{
    BasicAckOptions, BasicGetOptions, ConfirmSelectOptions, ExchangeDeclareOptions,
    QueueBindOptions, QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ExchangeKind};

use crate::client::{self, connect, consume, next, publish, send};
use crate::cluster::{Cluster, until};

async fn open(url: &str) -> (Connection, Channel) {
    let connection = connect(url).await;
    let channel = connection.create_channel().await.unwrap();
    channel.confirm_select(ConfirmSelectOptions::default()).await.unwrap();
    (connection, channel)
}

async fn declare(channel: &Channel, queue: &str, options: QueueDeclareOptions) {
    channel.queue_declare(queue.into(), options, FieldTable::default()).await.unwrap();
}

async fn bodies(channel: &Channel, queue: &str) -> Vec<Vec<u8>> {
    let (mut bodies, options) = (Vec::new(), BasicGetOptions { no_ack: true });
    while let Some(job) = channel.basic_get(queue.into(), options).await.unwrap() {
        assert!(!job.delivery.redelivered);
        bodies.push(job.delivery.data);
    }
    bodies
}

#[test]
fn handovers_preserve_jobs_exchanges_bindings_and_unacknowledged_deliveries() {
    let cluster = Cluster::start(4, 3, |_| {});
    let url = cluster.nodes[3].url();
    // Together, they need several transactions.
    let large = vec![7; 3 << 20];
    let (connection, channel, held) = cluster.run(async {
        // No session is left to redeclare these.
        let (setup, channel) = open(&url).await;
        let (kind, options) = (ExchangeKind::Fanout, ExchangeDeclareOptions::default());
        channel
            .exchange_declare("news".into(), kind, options, FieldTable::default())
            .await
            .unwrap();
        for queue in ["mail", "delayed"] {
            declare(&channel, queue, QueueDeclareOptions::default()).await;
        }
        let (options, table) = (QueueBindOptions::default(), FieldTable::default());
        channel.queue_bind("mail".into(), "news".into(), "".into(), options, table).await.unwrap();
        for body in [b"held", &large[..], &large[..], b"small"] {
            publish(&channel, "mail", body).await;
        }
        let mut headers = FieldTable::default();
        headers.insert("x-delay".into(), AMQPValue::LongInt(3_000));
        let properties = BasicProperties::default().with_headers(headers);
        let sent = channel.basic_publish(
            "".into(),
            "delayed".into(),
            Default::default(),
            b"due",
            properties,
        );
        sent.await.unwrap().await.unwrap();
        setup.close(200, "".into()).await.unwrap();

        let (connection, channel) = open(&url).await;
        declare(&channel, "mine", QueueDeclareOptions { exclusive: true, ..Default::default() })
            .await;
        publish(&channel, "mine", b"reply").await;
        let held = channel.basic_get("mail".into(), BasicGetOptions::default()).await.unwrap();
        (connection, channel, held.unwrap().delivery)
    });
    for _ in 0..2 {
        cluster.promote((cluster.leader() + 1) % 3);
        cluster.announce();
        cluster.wait_jobs("mail", 3, 1);
    }
    cluster.run(async {
        held.ack(BasicAckOptions::default()).await.unwrap();
        assert!(send(&channel, "news", "", b"routed").await.await.unwrap().is_ack());
        assert!(bodies(&channel, "mail").await == [&large[..], &large[..], b"small", b"routed"]);
        assert_eq!(bodies(&channel, "mine").await, [b"reply"]);
        assert_eq!(next(&mut consume(&channel, "delayed", "reader").await).await.data, b"due");
    });
    cluster.wait_jobs("mail", 0, 0);
    assert!(connection.status().connected());

    // The snapshot was deleted when it was loaded, so finished jobs do not return.
    cluster.replace_broker();
    until("the client is disconnected", || !connection.status().connected());
    assert_eq!(cluster.queue("mail").map_or(0, |queue| queue.ready), 0);
}

#[test]
fn a_handover_under_load_neither_loses_nor_reorders_jobs() {
    let cluster = Cluster::start(4, 3, |_| {});
    let (_connection, channel) = cluster.run(open(&cluster.nodes[3].url()));
    cluster.run(declare(&channel, "mail", QueueDeclareOptions::default()));
    let (stops, publisher) = (tokio::sync::watch::Sender::new(false), channel.clone());
    let is_stopped = stops.subscribe();
    let published = cluster.runtime.spawn(async move {
        let mut count = 0_u32;
        while !*is_stopped.borrow() {
            publish(&publisher, "mail", &count.to_be_bytes()).await;
            count += 1;
        }
        count
    });
    // Each leader counts from zero.
    let is_loaded = || cluster.queue("mail").is_some_and(|queue| queue.published > 20);
    until("jobs arrive", is_loaded);
    cluster.promote((cluster.leader() + 1) % 3);
    cluster.announce();
    until("jobs arrive at the new leader", is_loaded);
    stops.send_replace(true);
    cluster.run(async {
        let count = published.await.unwrap();
        let mut consumer = consume(&channel, "mail", "reader").await;
        for number in 0..count {
            assert_eq!(next(&mut consumer).await.data, number.to_be_bytes());
        }
    });
}

#[test]
fn a_crash_disconnects_only_the_clients_of_queues_that_should_have_lasted() {
    let cluster = Cluster::single();
    let url = cluster.nodes[0].url();
    let (lost, spared) = cluster.run(async {
        let lost = [open(&url).await, open(&url).await, open(&url).await];
        declare(&lost[0].1, "mail", QueueDeclareOptions::default()).await;
        let consumer = consume(&lost[1].1, "mail", "reader").await;
        publish(&lost[2].1, "mail", b"job").await;

        let connection = connect(&url).await;
        let channel = client::channel(&connection, "durable").await;
        let plain = QueueDeclareOptions::default();
        declare(&channel, "exclusive", QueueDeclareOptions { exclusive: true, ..plain }).await;
        declare(&channel, "temporary", QueueDeclareOptions { auto_delete: true, ..plain }).await;
        ((lost, consumer), (connection, channel))
    });
    cluster.replace_broker();
    until("the declarer, the consumer and the publisher are disconnected", || {
        lost.0.iter().all(|(connection, _)| !connection.status().connected())
    });
    cluster.run(async {
        for queue in ["durable", "exclusive", "temporary"] {
            publish(&spared.1, queue, b"next").await;
            assert_eq!(bodies(&spared.1, queue).await, [b"next"]);
        }
    });
}
