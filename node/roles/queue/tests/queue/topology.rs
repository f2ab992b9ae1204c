//! Exchanges, queues, and who may use them.

use std::time::Duration;

use amq_protocol::protocol::basic::AMQPProperties;
use amq_protocol::types::{AMQPValue, FieldTable};
use bytes::Bytes;
use rung_queue::link::{
    Answer, FromBroker, Held, Hello, Message, Publish, Question, Settlement, ToBroker,
};

use crate::client::{Client, body, consumption, declaration, number, written};
use crate::node::Node;

fn exchange(name: &str, kind: &str, durable: bool) -> Question {
    Question::DeclareExchange {
        name: name.to_owned(),
        kind: kind.to_owned(),
        passive: false,
        durable,
        auto_delete: false,
        internal: false,
        arguments: FieldTable::default(),
    }
}

fn message(exchange: &str, key: &str) -> Message {
    Message {
        exchange: exchange.to_owned(),
        routing_key: key.to_owned(),
        properties: written(&AMQPProperties::default()),
        body: Bytes::from_static(b"body"),
    }
}

fn code(answer: Result<Answer, rung_queue::link::Refusal>) -> u16 {
    answer.expect_err("it is refused").code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_durable_outlives_its_leader_and_the_rest_does_not() {
    let mut node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.ask(exchange("events", "topic", true)).await.unwrap();
    client.ask(exchange("fleeting", "fanout", false)).await.unwrap();
    client.queue("kept", &[]).await;
    client.ask(declaration("lost", (false, false, false), &[])).await.unwrap();
    client.bind("events", "a.*", "kept").await;
    client.bind("events", "a.*", "lost").await;

    node.lose_power().await;
    let mut client = Client::connect(node.broker(), 1).await;
    let sent = client.send_message(message("events", "a.b")).await;
    assert!(client.confirmed(sent).await);
    assert_eq!(client.drain("kept").await, ["body"]);
    let again = declaration("kept", (true, false, true), &[]);
    assert_eq!(code(client.ask(again).await), 406, "it does not delete itself");
    for (name, there) in [("kept", true), ("lost", false)] {
        let mut passive = declaration(name, (true, false, false), &[]);
        if let Question::DeclareQueue { passive, .. } = &mut passive {
            *passive = true;
        }
        assert_eq!(client.ask(passive).await.is_ok(), there, "{name}");
    }
    client.send_message(message("fleeting", "")).await;
    let refused = client.hear("a refusal", |word| match word {
        FromBroker::Refused { refusal, .. } => Some(refusal.code),
        _ => None,
    });
    assert_eq!(refused.await, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_nobody_wants_comes_back_if_it_must_not_be_lost() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    let message = message("amq.direct", "nowhere");
    let publish = Publish { number: 1, mandatory: true, repeated: false, message };
    client.say(ToBroker::Publish(publish)).await;
    let code = client.hear("the message", |word| match word {
        FromBroker::Returned { number: 1, code, .. } => Some(*code),
        _ => None,
    });
    assert_eq!(code.await, 312);
    assert!(client.confirmed(1).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exclusive_queue_is_for_one_client_and_ends_with_it() {
    let node = Node::start().await;
    let mut owner = Client::connect(node.broker(), 1).await;
    let mut other = Client::connect(node.broker(), 2).await;
    owner.ask(declaration("mine", (false, true, false), &[])).await.unwrap();
    assert_eq!(code(other.ask(consumption("mine", 1, 0)).await), 405);
    // Anybody may publish to it, as one does who answers.
    other.publish("mine", "an answer").await;
    assert_eq!(owner.drain("mine").await, ["an answer"]);
    owner.say(ToBroker::Goodbye).await;
    node.shows("the queue has gone", |status| status.queues.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_that_deletes_itself_waits_for_a_client_whose_link_breaks() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.ask(declaration("mine", (false, false, true), &[])).await.unwrap();
    client.consume("mine", 1, 1).await;
    client.publish("mine", "one").await;
    client.publish("mine", "two").await;
    let one = client.delivery().await;
    drop(client);
    let held = vec![Held { job: one.job, consumer: Some(1) }];
    let hello = Hello { session: [1; 16], held, ..Hello::default() };
    let mut client = Client::connect_as(node.broker(), hello).await;
    client.consume("mine", 1, 1).await;
    client.settle(&[one.job], Settlement::Done).await;
    assert_eq!(body(&client.delivery().await), "two");
    client.ask(Question::Cancel { consumer: 1 }).await.unwrap();
    node.shows("the queue has gone", |status| status.queues.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_that_nobody_uses_expires() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("brief", &[("x-expires", number(300))]).await;
    client.queue("used", &[("x-expires", number(300))]).await;
    client.consume("used", 1, 0).await;
    node.shows("one has gone", |status| status.queues.len() == 1).await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    client.publish("used", "still there").await;
    client.delivery().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purges_leave_what_somebody_holds_and_deletions_nothing() {
    let mut node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    client.queue("jobs", &[]).await;
    let mut last = 0;
    for job in 0..5_000 {
        last = client.send("jobs", AMQPProperties::default(), &job.to_string()).await;
    }
    client.confirmed(last).await;
    client.consume("jobs", 1, 2).await;
    let (held, _) = (client.delivery().await, client.delivery().await);
    let purged = client.ask(Question::PurgeQueue { name: "jobs".to_owned() }).await;
    assert_eq!(purged, Ok(Answer::Removed { messages: 4_998 }));
    client.settle(&[held.job], Settlement::Return).await;
    assert_eq!(client.delivery().await.job, held.job);
    client.publish("jobs", "new").await;

    let name = "jobs".to_owned();
    let deleted = client.ask(Question::DeleteQueue { name, if_unused: false, if_empty: false });
    assert_eq!(deleted.await, Ok(Answer::Removed { messages: 1 }));
    client
        .hear("the end of the consumer", |word| match word {
            FromBroker::ConsumerCancelled { consumer: 1 } => Some(()),
            _ => None,
        })
        .await;
    node.lose_power().await;
    let mut client = Client::connect(node.broker(), 1).await;
    assert_eq!(client.queue("jobs", &[]).await, 0);
    assert_eq!(client.drain("jobs").await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_active_consumer_is_followed_by_the_next() {
    let node = Node::start().await;
    let (mut first, mut second) =
        (Client::connect(node.broker(), 1).await, Client::connect(node.broker(), 2).await);
    first.queue("jobs", &[("x-single-active-consumer", AMQPValue::Boolean(true))]).await;
    first.consume("jobs", 1, 0).await;
    second.consume("jobs", 1, 0).await;
    for job in ["one", "two"] {
        first.publish("jobs", job).await;
        assert_eq!(body(&first.delivery().await), job);
    }
    first.say(ToBroker::Goodbye).await;
    let (one, two) = (second.delivery().await, second.delivery().await);
    assert_eq!([body(&one), body(&two)], ["one", "two"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_does_not_take_jobs_gets_none_and_others_take_turns() {
    let node = Node::start().await;
    let (mut first, mut second) =
        (Client::connect(node.broker(), 1).await, Client::connect(node.broker(), 2).await);
    first.queue("jobs", &[]).await;
    first.consume("jobs", 1, 1).await;
    second.consume("jobs", 1, 2).await;
    first.say(ToBroker::Deliver(false)).await;
    first.publish("jobs", "one").await;
    first.publish("jobs", "two").await;
    first.publish("jobs", "three").await;
    assert_eq!(body(&second.delivery().await), "one");
    assert_eq!(body(&second.delivery().await), "two");
    first.say(ToBroker::Deliver(true)).await;
    assert_eq!(body(&first.delivery().await), "three");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_change_is_not_confirmed_before_the_original_is_durable() {
    let node = Node::start().await;
    let mut client = Client::connect(node.broker(), 1).await;
    for question in [
        exchange("events", "topic", true),
        declaration("jobs", (true, false, false), &[]),
        Question::DeleteQueue { name: "jobs".into(), if_unused: false, if_empty: false },
        Question::DeleteExchange { name: "events".into(), if_unused: false },
    ] {
        for call in [1, 2] {
            client.say(ToBroker::Call { call, question: question.clone() }).await;
        }
        let confirmed = |message: &FromBroker| match message {
            FromBroker::Answer { call, answer: Ok(_) } => Some(*call),
            _ => None,
        };
        for call in [1, 2] {
            assert_eq!(client.hear("a response", confirmed).await, call, "{question:?}");
        }
    }
}
