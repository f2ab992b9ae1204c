//! RabbitMQ behavior that the generated sessions do not cover: timing, failover and limits.

use std::net::SocketAddr;

use amq_protocol::protocol::basic::AMQPProperties;
use amq_protocol::protocol::{AMQPClass, basic, queue};
use amq_protocol::types::AMQPValue;

use crate::blocking::{Client, Request, Response};
use crate::cluster::{Cluster, until};
use crate::requests::*;

const REPLY_TO: &str = "amq.rabbitmq.reply-to";

fn connect(cluster: &Cluster) -> Client {
    Client::connect(cluster.nodes[0].server().address(), 2)
}

#[track_caller]
fn body(response: Response) -> Option<String> {
    response.unwrap().1.map(|content| content.body)
}

#[track_caller]
fn message_count(response: Response) -> u32 {
    match response.unwrap().0 {
        AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok)) => ok.message_count,
        AMQPClass::Queue(queue::AMQPMethod::PurgeOk(ok)) => ok.message_count,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_consumer_receives_the_jobs_after_a_large_one() {
    let cluster = Cluster::single();
    let (mut publisher, mut consumer) = (connect(&cluster), connect(&cluster));
    consumer.run(1, [declare("jobs", &[]), qos(4, false), consume("jobs", false)]).unwrap();
    let large = "x".repeat(5 << 20);
    // Pairs, so that the second job finds the first one still on its way.
    for round in 1..=3 {
        publisher.run(1, [publish("jobs", &large), publish("jobs", "small")]).unwrap();
        assert_eq!(consumer.await_deliveries(1, 2 * round).last().unwrap(), "small");
        consumer.run(1, [ack(0, true)]).unwrap();
    }
}

#[test]
fn jobs_of_a_cancelled_consumer_release_the_channel_limit() {
    let cluster = Cluster::single();
    let mut client = connect(&cluster);
    client.run(1, [declare("jobs", &[]), publish("jobs", "a"), publish("jobs", "b")]).unwrap();
    client.run(1, [qos(1, true), consume("jobs", false)]).unwrap();
    client.await_deliveries(1, 1);
    client.run(1, [cancel("jobs"), ack(1, false), consume("jobs", false)]).unwrap();
    assert_eq!(client.await_deliveries(1, 2), ["a", "b"]);
}

#[test]
fn a_channel_sees_its_own_publishes_and_requeues() {
    let cluster = Cluster::single();
    let mut client = connect(&cluster);
    for round in 0..10 {
        let name = &format!("jobs{round}");
        client.reopen_channel(1);
        let mut run = |requests: Vec<_>| client.run(1, requests);
        run(vec![declare(name, &[])]).unwrap();
        assert_eq!(body(run(vec![publish(name, "a"), get(name, false)])).unwrap(), "a");
        assert_eq!(body(run(vec![nack(1, false, true), get(name, false)])).unwrap(), "a");
        assert_eq!(message_count(run(vec![nack(2, false, true), purge(name)])), 1);
        assert_eq!(message_count(run(vec![publish(name, "b"), declare_passive(name)])), 1);
        assert_eq!(message_count(run(vec![publish(name, "c"), declare(name, &[])])), 2);
        assert_eq!(message_count(run(vec![publish(name, "d"), purge(name)])), 3);
        assert_eq!(run(vec![publish(name, "e"), delete(name, false, true)]), Err(406));
        run(vec![publish(name, "f"), qos(1, false), consume(name, false)]).unwrap();
        client.await_deliveries(1, 1);
        client.run(1, [nack(1, false, true)]).unwrap();
        assert_eq!(client.await_deliveries(1, 2), ["e", "e"]);
    }
}

#[test]
fn other_connections_see_the_effects_of_a_close() {
    // The first client's node has no replica, so its requests take longer than the second's.
    let cluster = Cluster::start(2, 1, |_| {});
    let mut other = connect(&cluster);
    other.run(1, [declare("jobs", &[])]).unwrap();
    for _ in 0..10 {
        let mut client = Client::connect(cluster.nodes[1].server().address(), 1);
        let own = queue::Declare { queue: "own".into(), exclusive: true, ..Default::default() };
        client.run(1, [queue_call(queue::AMQPMethod::Declare(own))]).unwrap();
        client.run(1, [publish("jobs", "a"), get("jobs", false)]).unwrap();
        client.reopen_channel(1);
        assert_eq!(body(other.run(1, [get("jobs", true)])).unwrap(), "a");
        client.close();
        assert_eq!(other.run(1, [declare_passive("own")]), Err(404));
    }
}

#[test]
fn the_next_single_active_consumer_starts_with_the_requeued_job() {
    let cluster = Cluster::single();
    let (mut first, mut second) = (connect(&cluster), connect(&cluster));
    let single = [("x-single-active-consumer", AMQPValue::Boolean(true))];
    first.run(1, [declare("jobs", &single), qos(1, false), consume("jobs", false)]).unwrap();
    second.run(1, [consume("jobs", false), publish("jobs", "a"), publish("jobs", "b")]).unwrap();
    first.await_deliveries(1, 1);
    first.reopen_channel(1);
    assert_eq!(second.await_deliveries(1, 2), ["a", "b"]);
}

/// Takes all jobs of a queue, and returns their `redelivered` flags.
fn redelivered_flags(client: &mut Client, queue: &str) -> Vec<bool> {
    let next = || match client.run(1, [get(queue, true)]).unwrap().0 {
        AMQPClass::Basic(basic::AMQPMethod::GetOk(ok)) => Some(ok.redelivered),
        _ => None,
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn jobs_stored_by_a_leader_without_delivery_marks_count_as_redelivered() {
    let cluster = Cluster::single();
    let mut client = connect(&cluster);
    let limit = [("x-max-length-bytes", AMQPValue::LongInt(6))];
    client
        .run(1, [declare("jobs", &limit), publish("jobs", "aaa"), publish("jobs", "bbb")])
        .unwrap();
    assert_eq!(message_count(client.run(1, [declare_passive("jobs")])), 2);
    // An older leader reserves sequence numbers, and leaves the newer tables stale.
    cluster.write("UPDATE sequence SET next = next + 1000; UPDATE body_bytes SET bytes = 0");
    cluster.replace_broker();
    client.run(1, [publish("jobs", "ccc")]).unwrap();
    assert_eq!(redelivered_flags(&mut client, "jobs"), [true, false]);
}

/// Also run against RabbitMQ.
pub fn check_direct_reply_to(address: SocketAddr) {
    let (mut caller, mut callee) = (Client::connect(address, 1), Client::connect(address, 1));
    let properties = AMQPProperties::default().with_reply_to(REPLY_TO.into());
    let request = || publish_with("", "rpc", properties.clone(), "ping");
    callee.run(1, [declare("rpc", &[]), consume("rpc", true)]).unwrap();
    assert_eq!(caller.run(1, [request()]), Err(406));
    assert_eq!(caller.run(1, [consume(REPLY_TO, false)]), Err(406));
    caller.run(1, [declare(REPLY_TO, &[]), consume(REPLY_TO, true), request()]).unwrap();
    assert_eq!(callee.await_deliveries(1, 1), ["ping"]);
    let reply_to = callee.received(1).deliveries[0].1.properties.reply_to().clone().unwrap();
    let reply_to = reply_to.as_str();
    callee.run(1, [declare(reply_to, &[]), publish(reply_to, "pong")]).unwrap();
    assert_eq!(caller.await_deliveries(1, 1), ["pong"]);
    caller.reopen_channel(1);
    until("the reply address is gone", || callee.run(1, [declare_passive(reply_to)]) == Err(404));
}

#[test]
fn direct_reply_to_reaches_the_caller() {
    let cluster = Cluster::single();
    check_direct_reply_to(cluster.nodes[0].server().address());
}

#[test]
fn a_transaction_and_a_reply_consumer_survive_a_failover() {
    let cluster = Cluster::single();
    let mut client = connect(&cluster);
    client.run(1, [declare("jobs", &[]), publish("jobs", "input"), get("jobs", false)]).unwrap();
    let properties = AMQPProperties::default().with_reply_to(REPLY_TO.into());
    let output = publish_with("", "jobs", properties, "output");
    client.run(1, [consume(REPLY_TO, true), tx_select(), ack(1, false), output]).unwrap();
    cluster.replace_broker();
    assert_eq!(message_count(client.run(2, [declare_passive("jobs")])), 0);
    client.run(1, [tx_commit()]).unwrap();
    let output = client.run(2, [get("jobs", true)]).unwrap().1.unwrap();
    assert_eq!(output.body, "output");
    cluster.wait_jobs("jobs", 0, 0);
    client
        .run(2, [publish(output.properties.reply_to().as_ref().unwrap().as_str(), "reply")])
        .unwrap();
    assert_eq!(client.await_deliveries(1, 1), ["reply"]);
}

#[test]
fn an_invalid_or_oversized_transaction_publishes_nothing() {
    let cluster = Cluster::single();
    let mut client = connect(&cluster);
    client.run(1, [declare("jobs", &[])]).unwrap();
    let plain = AMQPProperties::default;
    for (code, invalid) in [
        (404, vec![publish_with("missing", "", plain(), "")]),
        (406, vec![publish_with("", "jobs", plain().with_expiration("soon".into()), "")]),
        (406, vec![publish("jobs", &"x".repeat(16 << 20)); 4]),
    ] {
        let requests = [vec![tx_select(), publish("jobs", "valid")], invalid, vec![tx_commit()]];
        assert_eq!(client.run(1, requests.concat()), Err(code));
        assert_eq!(message_count(client.run(1, [declare_passive("jobs")])), 0);
    }
}

#[test]
fn a_delay_applies_on_every_exchange_and_prevents_deletion_as_empty() {
    let cluster = Cluster::single();
    let mut client = connect(&cluster);
    let delayed =
        declare_exchange("later", "x-delayed-message", &[("x-delayed-type", string("fanout"))]);
    client.run(1, [declare("jobs", &[]), delayed, bind("later", "", "jobs", &[])]).unwrap();
    client.run(1, [bind("amq.direct", "jobs", "jobs", &[])]).unwrap();
    let hour = AMQPValue::LongInt(3_600_000);
    for (exchange, delay) in [
        ("", hour.clone()),
        ("amq.direct", hour.clone()),
        ("later", hour),
        ("later", string("3600000")),
    ] {
        let job = publish_with(exchange, "jobs", with_headers(&[("x-delay", delay)]), "job");
        assert_eq!(body(client.run(1, [job, get("jobs", true)])), None);
    }
    assert_eq!(client.run(1, [delete("jobs", false, true)]), Err(406));
    until("all jobs are delayed", || cluster.queue("jobs").is_some_and(|it| it.delayed == 4));
}

#[test]
fn errors_name_their_cause() {
    let cluster = Cluster::single();
    let mut client = connect(&cluster);
    let with_ttl = |ttl| declare("jobs", &[("x-message-ttl", AMQPValue::LongInt(ttl))]);
    assert_eq!(client.run(1, [with_ttl(1), with_ttl(2)]), Err(406));
    assert!(client.last_error.contains("'x-message-ttl'"), "{}", client.last_error);
    assert_eq!(client.run(1, [bind("", "key", "jobs", &[])]), Err(403));
    let single_key = publish_with("", "jobs", with_headers(&[("CC", string("other"))]), "");
    assert_eq!(client.run(1, [single_key]), Err(406));
    assert!(client.last_error.contains("CC"), "{}", client.last_error);
}

#[test]
fn thousands_of_durable_queues_keep_their_jobs_through_a_failover() {
    const QUEUES: u32 = 2_200;
    let cluster = Cluster::single();
    let mut client = connect(&cluster);
    let name = |index| format!("jobs{index}");
    // The last queue needs one of the numbers that support all priorities.
    for index in 0..=QUEUES {
        let max = AMQPValue::LongInt(if index == QUEUES { 255 } else { 15 });
        let (queue, arguments) = (name(index).into(), table(&[("x-max-priority", max)]));
        let declare =
            queue::Declare { queue, durable: true, nowait: true, arguments, ..Default::default() };
        let declare = Request::Send(AMQPClass::Queue(queue::AMQPMethod::Declare(declare)));
        let job = |priority: u8| {
            let properties = AMQPProperties::default().with_priority(priority);
            publish_with("", &name(index), properties, &format!("{index}/{priority}"))
        };
        client.run(1, [declare, job(14), job(200)]).unwrap();
    }
    client.close();
    cluster.replace_broker();
    let mut client = connect(&cluster);
    for index in (0..=QUEUES).step_by(100) {
        let bodies = [(); 3].map(|()| body(client.run(1, [get(&name(index), true)])));
        assert_eq!(bodies, [Some(format!("{index}/200")), Some(format!("{index}/14")), None]);
    }
}
