//! What happens to jobs in a queue.

use std::time::{Duration, Instant};

use amq_protocol::protocol::basic::AMQPProperties;
use amq_protocol::types::AMQPValue;
use rung_queue::link::{FromBroker, Held, Hello, Settlement, ToBroker};

use crate::client::{Client, body, headers, number, table, text};
use crate::node::Node;

fn plain() -> AMQPProperties {
    AMQPProperties::default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_come_in_their_order_and_are_gone_when_they_are_done() {
    let mut node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[]).await;
    for job in ["one", "two", "three"] {
        client.publish("jobs", job).await;
    }
    client.consume("jobs", 7, 2).await;
    let (one, two) = (client.delivery().await, client.delivery().await);
    assert_eq!((body(&one), body(&two), one.redelivered), ("one", "two", false));
    client.settle(&[one.job], Settlement::Done).await;
    assert_eq!(body(&client.delivery().await), "three");

    node.lose_power().await;
    let mut client = Client::connect(node.broker(), 2).await;
    client.consume("jobs", 1, 0).await;
    let again = [client.delivery().await, client.delivery().await];
    assert_eq!(again.each_ref().map(body), ["two", "three"]);
    assert!(again.iter().all(|delivery| delivery.redelivered));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_leaves_jobs_to_those_who_hold_them() {
    let mut node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[]).await;
    client.publish("jobs", "held").await;
    client.publish("jobs", "lost").await;
    client.consume("jobs", 7, 2).await;
    let (held, lost) = (client.delivery().await, client.delivery().await);

    node.lose_power().await;
    let began = Instant::now();
    let mut other = Client::connect(node.broker(), 2).await;
    other.consume("jobs", 1, 0).await;
    let held = Held { job: held.job, consumer: Some(7) };
    let hello = Hello { session: [1; 16], held: vec![held], ..Hello::default() };
    let mut client = Client::connect_as(node.broker(), hello).await;
    // A new message need not wait.
    other.queue("new", &[]).await;
    other.publish("new", "at once").await;
    assert_eq!(other.drain("new").await, ["at once"]);
    let waited = began.elapsed();
    assert!(waited < Duration::from_millis(900), "publishing has waited: {waited:?}");

    let delivery = other.delivery().await;
    assert_eq!((delivery.job, body(&delivery)), (lost.job, "lost"));
    client.settle(&[held.job], Settlement::Done).await;
    other.settle(&[lost.job], Settlement::Done).await;
    node.shows("nothing is left", |status| {
        status.queues.iter().all(|queue| queue.ready + queue.unacked == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_marks_only_delivered_jobs_as_redelivered() {
    let mut node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[("x-max-priority", number(1))]).await;
    for _ in 0..20 {
        client.publish("jobs", "job").await;
    }
    client.consume("jobs", 1, 3).await;
    for _ in 0..3 {
        client.delivery().await;
    }
    let urgent = client.send("jobs", plain().with_priority(1), "urgent").await;
    assert!(client.confirmed(urgent).await);

    // The second leader delivers nothing, and passes the marks on.
    node.lose_power().await;
    node.lose_power().await;
    let mut client = Client::connect(node.broker(), 2).await;
    let mut flags = Vec::new();
    while let Some(delivery) = client.get("jobs").await {
        flags.push(delivery.redelivered);
    }
    assert_eq!(flags, [&[false][..], &[true; 3], &[false; 17]].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_comes_back_says_how_often() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[]).await;
    client.publish("jobs", "hard").await;
    client.consume("jobs", 1, 1).await;
    for returns in 0..3 {
        let delivery = client.delivery().await;
        let count = headers(&delivery.message).inner().get("x-delivery-count").cloned();
        let expected = (returns > 0).then_some(AMQPValue::LongLongInt(returns));
        assert_eq!((delivery.redelivered, count), (returns > 0, expected));
        client.settle(&[delivery.job], Settlement::Return).await;
    }
    // A client that goes without a word about its jobs returns them too.
    client.delivery().await;
    client.say(ToBroker::Goodbye).await;
    let mut other = Client::connect(node.broker(), 2).await;
    other.consume("jobs", 1, 1).await;
    assert!(other.delivery().await.redelivered);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn urgent_jobs_are_first_also_beyond_what_is_in_memory() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[("x-max-priority", number(3))]).await;
    let mut last = 0;
    for job in 0..3_000_u32 {
        let priority = (job % 5) as u8;
        last = client.send("jobs", plain().with_priority(priority), &job.to_string()).await;
    }
    client.confirmed(last).await;
    let jobs: Vec<u32> =
        client.drain("jobs").await.iter().map(|job| job.parse().unwrap()).collect();
    let mut expected: Vec<u32> = (0..3_000).collect();
    expected.sort_by_key(|job| (std::cmp::Reverse((job % 5).min(3)), *job));
    assert!(jobs == expected, "{:?}", &jobs[..50]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_say_why_they_died() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("dead", &[]).await;
    let letters =
        [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("dead"))];
    let with = |more: &[(&'static str, AMQPValue)]| [&letters[..], more].concat();
    client.queue("short", &with(&[("x-max-length", number(1))])).await;
    client.queue("brief", &with(&[("x-message-ttl", number(20))])).await;
    client.queue("strict", &with(&[("x-delivery-limit", number(1))])).await;
    client.publish("short", "pushed out").await;
    client.publish("short", "stays").await;
    client.publish("brief", "too late").await;
    client.publish("strict", "too hard").await;
    client.publish("strict", "unwanted").await;
    client.consume("strict", 1, 1).await;
    for _ in 0..3 {
        let delivery = client.delivery().await;
        let is_hard = body(&delivery) == "too hard";
        let how = if is_hard { Settlement::Return } else { Settlement::Reject };
        client.settle(&[delivery.job], how).await;
    }
    node.shows("four are dead", |status| {
        status.queues.iter().any(|queue| queue.name == "dead" && queue.ready == 4)
    })
    .await;
    let mut told = Vec::new();
    while let Some(delivery) = client.get("dead").await {
        let headers = headers(&delivery.message);
        let header = |name: &str| match headers.inner().get(name) {
            Some(AMQPValue::LongString(text)) => text.to_string(),
            other => panic!("{name} is {other:?}"),
        };
        let (queue, reason) = (header("x-first-death-queue"), header("x-first-death-reason"));
        told.push(format!("{} {queue} {reason}", body(&delivery)));
    }
    told.sort_unstable();
    let expected = [
        "pushed out short maxlen",
        "too hard strict delivery_limit",
        "too late brief expired",
        "unwanted strict rejected",
    ];
    assert_eq!(told, expected);
    assert_eq!(client.drain("short").await, ["stays"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_that_is_full_can_refuse_messages() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    let arguments = [("x-max-length", number(2)), ("x-overflow", text("reject-publish"))];
    client.queue("jobs", &arguments).await;
    client.publish("jobs", "one").await;
    client.publish("jobs", "two").await;
    let three = client.send("jobs", plain(), "three").await;
    assert!(!client.confirmed(three).await);
    assert_eq!(client.drain("jobs").await, ["one", "two"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_jobs_come_when_they_are_due_also_under_another_leader() {
    let mut node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[]).await;
    let began = Instant::now();
    for (delay, job) in [(1_500, "last"), (700, "first")] {
        let headers = table(&[("x-delay", number(delay))]);
        let sent = client.send("jobs", plain().with_headers(headers), job).await;
        assert!(client.confirmed(sent).await);
    }
    assert_eq!(client.get("jobs").await, None);
    node.lose_power().await;
    let mut client = Client::connect(node.broker(), 2).await;
    client.consume("jobs", 1, 0).await;
    assert_eq!(body(&client.delivery().await), "first");
    assert!(began.elapsed() >= Duration::from_millis(700));
    assert_eq!(body(&client.delivery().await), "last");
    assert!(began.elapsed() >= Duration::from_millis(1_500));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_waits_longer_each_time() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    let arguments = [
        ("x-delayed-retry-type", text("all")),
        ("x-delayed-retry-min", number(100)),
        ("x-delayed-retry-max", number(1_000)),
    ];
    client.queue("jobs", &arguments).await;
    client.publish("jobs", "hard").await;
    client.consume("jobs", 1, 1).await;
    let mut job = client.delivery().await.job;
    for wait in [100, 200] {
        let returned = Instant::now();
        client.settle(&[job], Settlement::Return).await;
        let delivery = client.delivery().await;
        assert!(returned.elapsed() >= Duration::from_millis(wait) && delivery.redelivered);
        job = delivery.job;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_keeps_duplicates_out_while_its_job_is_there() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[("x-message-deduplication", AMQPValue::Boolean(true))]).await;
    for (job, key) in [("one", "a"), ("two", "b"), ("again", "a")] {
        let headers = table(&[("x-deduplication-header", text(key))]);
        let sent = client.send("jobs", plain().with_headers(headers), job).await;
        assert!(client.confirmed(sent).await, "a duplicate is accepted and dropped");
    }
    assert_eq!(client.drain("jobs").await, ["one", "two"]);
    let headers = table(&[("x-deduplication-header", text("a"))]);
    let sent = client.send("jobs", plain().with_headers(headers), "later").await;
    assert!(client.confirmed(sent).await);
    assert_eq!(client.drain("jobs").await, ["later"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_messages_pass_and_larger_ones_are_refused() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[]).await;
    let large = "x".repeat(rung_queue::link::MAX_BODY);
    client.publish("jobs", &large).await;
    client.consume("jobs", 1, 1).await;
    let delivery = client.delivery().await;
    assert!(body(&delivery) == large);
    client.settle(&[delivery.job], Settlement::Done).await;
    client.send("jobs", plain(), &format!("{large}x")).await;
    let code = client.hear("a refusal", |word| match word {
        FromBroker::Refused { refusal, .. } => Some(refusal.code),
        _ => None,
    });
    assert_eq!(code.await, 311);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publishing_waits_and_is_refused_when_memory_is_full() {
    let node = Node::start_with(|config| config.memory = 85_000).await;
    let mut client = Client::connect(node.broker(), 1).await;
    let transient = crate::client::declaration("events", (false, false, false), &[]);
    client.ask(transient).await.unwrap();
    let message = "x".repeat(10_000);
    let mut last = 0;
    for _ in 0..11 {
        last = client.send("events", plain(), &message).await;
    }
    assert!(client.confirmed(last).await);
    let why = client.hear("a reason", |word| match word {
        FromBroker::Blocked { why } => Some(why.clone()),
        _ => None,
    });
    assert!(why.await.contains("not durable"));
    let refused = client.send("events", plain(), &message).await;
    assert!(!client.confirmed(refused).await);
    assert_eq!(client.drain("events").await.len(), 11);
    client.hear("room", |word| (*word == FromBroker::Unblocked).then_some(())).await;
    let sent = client.send("events", plain(), &message).await;
    assert!(client.confirmed(sent).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_in_which_nothing_happens_wake_nobody() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[]).await;
    node.shows("the queue is there", |status| status.queues.len() == 1).await;
    assert!(!node.broker().status().has_changed().unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledgements_share_commits_and_return_their_credit_at_once() {
    const JOBS: u64 = 200;
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[]).await;
    for _ in 0..JOBS {
        client.publish("jobs", "job").await;
    }
    client.consume("jobs", 7, 1).await;
    let before = node.commits();
    for number in 1..=JOBS {
        let jobs = vec![client.delivery().await.job];
        client.say(ToBroker::Settle { number, jobs, how: Settlement::Done }).await;
    }
    let is_last = |word: &FromBroker| matches!(word, FromBroker::Settled { number: JOBS });
    client.hear("the last settlement", |word| is_last(word).then_some(())).await;
    assert!(node.commits() - before < JOBS / 4, "{} commits", node.commits() - before);
}
