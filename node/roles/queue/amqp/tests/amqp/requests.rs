//! Constructors for the requests of the blocking client.

use amq_protocol::protocol::basic::AMQPProperties;
use amq_protocol::protocol::{AMQPClass, basic, confirm, exchange, queue, tx};
use amq_protocol::types::{AMQPValue, FieldTable};

use crate::blocking::{Content, Request};

pub type Arguments<'a> = &'a [(&'a str, AMQPValue)];

pub fn table(entries: Arguments) -> FieldTable {
    let mut table = FieldTable::default();
    for (name, value) in entries {
        table.insert((*name).into(), value.clone());
    }
    table
}

pub fn string(value: &str) -> AMQPValue {
    AMQPValue::LongString(value.into())
}

pub fn with_headers(headers: Arguments) -> AMQPProperties {
    AMQPProperties::default().with_headers(table(headers))
}

pub fn queue_call(method: queue::AMQPMethod) -> Request {
    Request::Call(AMQPClass::Queue(method))
}

pub fn exchange_call(method: exchange::AMQPMethod) -> Request {
    Request::Call(AMQPClass::Exchange(method))
}

pub fn basic_call(method: basic::AMQPMethod) -> Request {
    Request::Call(AMQPClass::Basic(method))
}

/// A call without effect, which the server answers after the channel's earlier requests.
pub fn fence() -> Request {
    let exchange = "amq.direct".into();
    let declare = exchange::Declare { exchange, passive: true, ..Default::default() };
    exchange_call(exchange::AMQPMethod::Declare(declare))
}

pub fn declare_exchange(name: &str, kind: &str, arguments: Arguments) -> Request {
    let (exchange, kind, arguments) = (name.into(), kind.into(), table(arguments));
    let declare = exchange::Declare { exchange, kind, arguments, ..Default::default() };
    exchange_call(exchange::AMQPMethod::Declare(declare))
}

/// Declares a durable queue.
pub fn declare(name: &str, arguments: Arguments) -> Request {
    let (queue, arguments) = (name.into(), table(arguments));
    let declare = queue::Declare { queue, durable: true, arguments, ..Default::default() };
    queue_call(queue::AMQPMethod::Declare(declare))
}

pub fn declare_passive(name: &str) -> Request {
    let declare = queue::Declare { queue: name.into(), passive: true, ..Default::default() };
    queue_call(queue::AMQPMethod::Declare(declare))
}

pub fn bind(exchange: &str, key: &str, queue: &str, arguments: Arguments) -> Request {
    let (exchange, routing_key, queue) = (exchange.into(), key.into(), queue.into());
    let bind =
        queue::Bind { queue, exchange, routing_key, nowait: false, arguments: table(arguments) };
    queue_call(queue::AMQPMethod::Bind(bind))
}

pub fn purge(name: &str) -> Request {
    queue_call(queue::AMQPMethod::Purge(queue::Purge { queue: name.into(), nowait: false }))
}

pub fn delete(name: &str, if_unused: bool, if_empty: bool) -> Request {
    let delete = queue::Delete { queue: name.into(), if_unused, if_empty, nowait: false };
    queue_call(queue::AMQPMethod::Delete(delete))
}

pub fn publish(queue: &str, body: &str) -> Request {
    publish_with("", queue, AMQPProperties::default(), body)
}

pub fn publish_with(exchange: &str, key: &str, properties: AMQPProperties, body: &str) -> Request {
    let (exchange, routing_key) = (exchange.into(), key.into());
    let method = basic::Publish { exchange, routing_key, ..Default::default() };
    Request::Publish(method, Box::new(Content { properties, body: body.to_owned() }))
}

pub fn get(queue: &str, no_ack: bool) -> Request {
    basic_call(basic::AMQPMethod::Get(basic::Get { queue: queue.into(), no_ack }))
}

/// Starts a consumer whose tag is the queue's name.
pub fn consume(queue: &str, no_ack: bool) -> Request {
    let (queue, consumer_tag) = (queue.into(), queue.into());
    let consume = basic::Consume { queue, consumer_tag, no_ack, ..Default::default() };
    basic_call(basic::AMQPMethod::Consume(consume))
}

pub fn cancel(tag: &str) -> Request {
    basic_call(basic::AMQPMethod::Cancel(basic::Cancel { consumer_tag: tag.into(), nowait: false }))
}

pub fn qos(prefetch_count: u16, global: bool) -> Request {
    basic_call(basic::AMQPMethod::Qos(basic::Qos { prefetch_count, global }))
}

pub fn ack(delivery_tag: u64, multiple: bool) -> Request {
    Request::Send(AMQPClass::Basic(basic::AMQPMethod::Ack(basic::Ack { delivery_tag, multiple })))
}

pub fn nack(delivery_tag: u64, multiple: bool, requeue: bool) -> Request {
    let nack = basic::Nack { delivery_tag, multiple, requeue };
    Request::Send(AMQPClass::Basic(basic::AMQPMethod::Nack(nack)))
}

pub fn confirm_select() -> Request {
    Request::Call(AMQPClass::Confirm(confirm::AMQPMethod::Select(confirm::Select::default())))
}

pub fn tx_select() -> Request {
    Request::Call(AMQPClass::Tx(tx::AMQPMethod::Select(tx::Select {})))
}

pub fn tx_commit() -> Request {
    Request::Call(AMQPClass::Tx(tx::AMQPMethod::Commit(tx::Commit {})))
}

pub fn tx_rollback() -> Request {
    Request::Call(AMQPClass::Tx(tx::AMQPMethod::Rollback(tx::Rollback {})))
}
