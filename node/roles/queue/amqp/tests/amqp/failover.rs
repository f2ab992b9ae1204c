//! Leaders come and go, and clients notice a pause.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicNackOptions, BasicQosOptions, QueueBindOptions,
    QueueDeclareOptions,
};
use lapin::types::FieldTable;
use rung_proto::InstanceId;

use crate::client::{channel, connect, consume, next, publish, send};
use crate::cluster::{Cluster, PASSWORD, PATIENCE, until};

/// Publishes without a pause until told to end, 20 messages ahead of their confirms.
/// Gives how many were confirmed.
async fn publish_all(url: String, ends: tokio::sync::watch::Receiver<bool>) -> u32 {
    let connection = connect(&url).await;
    let channel = channel(&connection, "jobs").await;
    let mut waiting = std::collections::VecDeque::new();
    let mut count = 0u32;
    while !*ends.borrow() {
        waiting.push_back(send(&channel, "", "jobs", &count.to_be_bytes()).await);
        count += 1;
        if waiting.len() > 20 {
            let confirm = waiting.pop_front().unwrap();
            assert!(confirm.await.unwrap().is_ack());
        }
    }
    for confirm in waiting {
        assert!(confirm.await.unwrap().is_ack());
    }
    connection.close(200, "".into()).await.unwrap();
    count
}

#[test]
fn every_confirmed_job_is_done_while_leaders_are_promoted_replaced_and_killed() {
    let cluster = Cluster::start(4, 3, |_| {});
    // It has no copy of its own.
    let client = &cluster.nodes[3];
    let ends = tokio::sync::watch::Sender::new(false);
    let publisher = cluster.runtime.spawn(publish_all(client.url(), ends.subscribe()));
    let url = client.url();
    let consumer = cluster.runtime.spawn(async move {
        let connection = connect(&url).await;
        let channel = channel(&connection, "jobs").await;
        channel.basic_qos(10, BasicQosOptions::default()).await.unwrap();
        let mut consumer = consume(&channel, "jobs", "worker").await;
        let mut seen = BTreeMap::<u32, Vec<bool>>::new();
        loop {
            let job = next(&mut consumer).await;
            let Ok(number) = job.data[..].try_into() else { break };
            seen.entry(u32::from_be_bytes(number)).or_default().push(job.redelivered);
            job.ack(BasicAckOptions::default()).await.unwrap();
        }
        seen
    });
    // Each leader counts from zero.
    let has_done_jobs = || cluster.queue("jobs").is_some_and(|jobs| jobs.finished > 50);
    until("jobs are published", has_done_jobs);
    let first = cluster.leader();
    cluster.promote((first + 1) % 3);
    cluster.announce();
    until("jobs go on after the promotion", has_done_jobs);
    cluster.replace_broker();
    until("jobs go on with the new broker", has_done_jobs);
    cluster.kill(cluster.leader());
    cluster.announce();
    until("jobs go on after the kill", has_done_jobs);
    ends.send_replace(true);
    let count = cluster.run(publisher).unwrap();
    cluster.run(async {
        let connection = connect(&client.url()).await;
        publish(&channel(&connection, "jobs").await, "jobs", b"the end").await;
    });
    let seen = cluster.run(consumer).unwrap();
    assert!(seen.keys().copied().eq(0..count), "of {count} jobs {} were seen", seen.len());
    for (number, times) in &seen {
        // Whoever gets a job twice is told so.
        assert!(times[1..].iter().all(|redelivered| *redelivered), "{number}: {times:?}");
    }
    assert!(client.server().counters().relinked >= 3);
}

#[test]
fn a_job_in_hand_stays_there_and_its_ack_reaches_the_next_leader() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let (channel, mut consumer, job) = cluster.run(async {
        let connection = connect(&node.url()).await;
        let channel = channel(&connection, "jobs").await;
        publish(&channel, "jobs", b"one").await;
        channel.basic_qos(1, BasicQosOptions::default()).await.unwrap();
        let mut consumer = consume(&channel, "jobs", "worker").await;
        let job = next(&mut consumer).await;
        (channel, consumer, job)
    });
    cluster.replace_broker();
    cluster.run(publish(&channel, "jobs", b"two"));
    // By then a job that nobody claims is given to others.
    std::thread::sleep(Duration::from_millis(1500));
    cluster.wait_jobs("jobs", 1, 1);
    cluster.run(async {
        assert!(!job.redelivered);
        job.ack(BasicAckOptions::default()).await.unwrap();
        let job = next(&mut consumer).await;
        assert_eq!(job.data, b"two");
        job.ack(BasicAckOptions::default()).await.unwrap();
    });
    cluster.wait_jobs("jobs", 0, 0);
}

#[test]
fn what_dies_with_a_leader_is_declared_again_and_consumed_from() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let (channel, name, mut consumer) = cluster.run(async {
        let connection = connect(&node.url()).await;
        let channel = channel(&connection, "jobs").await;
        let options = QueueDeclareOptions { exclusive: true, ..Default::default() };
        let queue = channel.queue_declare("".into(), options, FieldTable::default()).await.unwrap();
        let name = queue.name().clone();
        assert!(name.as_str().starts_with("amq.gen-"));
        let (key, options) = ("news.*".into(), QueueBindOptions::default());
        let table = FieldTable::default();
        channel.queue_bind(name.clone(), "amq.topic".into(), key, options, table).await.unwrap();
        let consumer = consume(&channel, name.as_str(), "reader").await;
        (channel, name, consumer)
    });
    for round in 0..3u8 {
        cluster.run(async {
            let confirm = send(&channel, "amq.topic", "news.today", &[round]).await;
            assert!(confirm.await.unwrap().is_ack());
            let delivery = next(&mut consumer).await;
            assert_eq!(delivery.data, [round]);
            delivery.ack(BasicAckOptions::default()).await.unwrap();
        });
        cluster.replace_broker();
        until("it is declared again and consumed from", || {
            cluster.queue(name.as_str()).is_some_and(|queue| queue.consumers == 1)
        });
    }
}

#[test]
fn another_session_finds_its_consumer_again_when_the_queue_is_back() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let (owning, mut consumer) = cluster.run(async {
        let (owner, reader) = (connect(&node.url()).await, connect(&node.url()).await);
        let owning = owner.create_channel().await.unwrap();
        let options = QueueDeclareOptions { auto_delete: true, ..Default::default() };
        owning.queue_declare("shared".into(), options, FieldTable::default()).await.unwrap();
        let reading = reader.create_channel().await.unwrap();
        (owning, consume(&reading, "shared", "reader").await)
    });
    cluster.replace_broker();
    until("the consumer is back", || {
        cluster.queue("shared").is_some_and(|queue| queue.consumers == 1)
    });
    cluster.run(async {
        send(&owning, "", "shared", b"x").await;
        assert_eq!(next(&mut consumer).await.data, b"x");
    });
}

#[test]
fn jobs_come_back_when_they_are_refused_or_their_client_has_gone() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    cluster.run(async {
        let connection = connect(&node.url()).await;
        let channel = channel(&connection, "jobs").await;
        publish(&channel, "jobs", b"one").await;
        let mut consumer = consume(&channel, "jobs", "worker").await;
        let job = next(&mut consumer).await;
        job.nack(BasicNackOptions { requeue: true, multiple: false }).await.unwrap();
        let job = next(&mut consumer).await;
        assert!(job.redelivered);
        channel.basic_cancel("worker".into(), BasicCancelOptions::default()).await.unwrap();
        connection.close(200, "".into()).await.unwrap();
    });
    cluster.wait_jobs("jobs", 1, 0);
    until("the connection is gone", || node.server().connections() == 0);
}

#[test]
fn a_client_without_a_leader_is_told_and_then_let_go() {
    let wait = Duration::from_secs(1);
    let cluster = Cluster::start(1, 1, |limits| limits.leader_wait = wait);
    let node = &cluster.nodes[0];
    let channel = cluster.run(async {
        let connection = connect(&node.url()).await;
        channel(&connection, "jobs").await
    });
    node.tell_nothing();
    cluster.close_broker();
    let begun = Instant::now();
    cluster.run(async {
        let error = send(&channel, "", "jobs", b"x").await.await.unwrap_err();
        assert!(error.to_string().contains("no leader"), "{error}");
    });
    assert!(begun.elapsed() >= wait);
}

#[test]
fn a_process_on_hold_gets_no_job_and_what_it_has_in_hand_is_known() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let (server, id) = (node.server(), InstanceId(12));
    let mut held = server.held(id);
    let (channel, mut consumer) = cluster.run(async {
        let connection = connect(&node.url_of("app+i12")).await;
        let channel = channel(&connection, "jobs").await;
        channel.basic_qos(1, BasicQosOptions::default()).await.unwrap();
        publish(&channel, "jobs", b"one").await;
        let mut consumer = consume(&channel, "jobs", "worker").await;
        let job = next(&mut consumer).await;
        assert_eq!(*held.borrow_and_update(), 1);
        server.hold(id);
        publish(&channel, "jobs", b"two").await;
        job.ack(BasicAckOptions::default()).await.unwrap();
        held.wait_for(|held| *held == 0).await.unwrap();
        (channel, consumer)
    });
    // Another one could have it.
    cluster.wait_jobs("jobs", 1, 0);
    assert_eq!(*held.borrow(), 0);
    server.release(id);
    assert_eq!(cluster.run(next(&mut consumer)).data, b"two");
    assert_eq!(server.held_by_instance()[&id], 1);
    drop(channel);
}

#[test]
fn a_client_that_does_not_read_leaves_jobs_in_the_queue() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let body = vec![b'x'; 1 << 20];
    cluster.run(async {
        let connection = connect(&node.url()).await;
        let channel = channel(&connection, "jobs").await;
        for _ in 0..40 {
            publish(&channel, "jobs", &body).await;
        }
    });
    let mut raw = crate::protocol::Raw::let_in(node);
    raw.consume("jobs");
    until("some jobs are on their way", || {
        cluster.queue("jobs").is_some_and(|jobs| jobs.unacked > 0)
    });
    std::thread::sleep(Duration::from_secs(1));
    let ready = cluster.queue("jobs").unwrap().ready;
    assert!(ready >= 10, "only {ready} of 40 MiB are still in the queue");
}

#[test]
fn a_server_that_stops_tells_its_clients_and_keeps_what_they_said() {
    let cluster = Cluster::single();
    let server = cluster.run(async { cluster.nodes[0].another_server() });
    let url = format!("amqp://app:{PASSWORD}@{}/", server.address());
    let connection = cluster.run(async {
        let connection = connect(&url).await;
        let channel = channel(&connection, "jobs").await;
        send(&channel, "", "jobs", b"x").await;
        publish(&channel, "jobs", b"y").await;
        server.stop(PATIENCE).await;
        connection
    });
    cluster.wait_jobs("jobs", 2, 0);
    until("the client knows", || !connection.status().connected());
}
