//! Generates the steps of a session.
//!
//! It avoids the differences that `docs/reference/queues.md` lists, and everything whose result
//! depends on RabbitMQ's scheduling: a channel has at most one consumer, whose deliveries never
//! race with a `basic.get`, consumers have distinct priorities, only one queue produces dead
//! letters, and a TTL is either zero or longer than the test.

use std::collections::BTreeSet;

use amq_protocol::protocol::basic::AMQPProperties;
use amq_protocol::protocol::{AMQPClass, basic, exchange, queue};
use amq_protocol::types::AMQPValue;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::blocking::{BINARY_PLACEHOLDER, Content, Request};
use crate::requests::*;

const QUEUES: usize = 3;
const EXCHANGES: usize = 3;
const KEYS: [&str; 5] = ["a", "a.b", "b", "a.b.c", ""];
const PATTERNS: [&str; 7] = ["a", "a.b", "a.*", "#", "*.b.#", "b", ""];
const NO_ACK_PREFIX: &str = "no-ack";

/// Whether the consumer with this tag acknowledges its deliveries.
pub fn needs_ack(consumer_tag: &str) -> bool {
    !consumer_tag.starts_with(NO_ACK_PREFIX)
}

/// What the generator knows about a channel since it was opened.
#[derive(Clone, Debug, Default)]
pub struct ChannelState {
    pub is_transactional: bool,
    pub consumer: Option<String>,
    /// Delivery tags that have not been settled.
    pub unsettled: Vec<u64>,
    /// The queues that it has read with acknowledgements, each with the consumer's tag, or an
    /// empty one for `basic.get`.
    sources: BTreeSet<(String, String)>,
}

pub struct Generator {
    pub random: StdRng,
    seed: u64,
    queues: Vec<queue::Declare>,
    exchanges: Vec<exchange::Declare>,
    /// Makes message bodies and consumer tags unique.
    counter: u32,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        let mut it = Self { random, seed, queues: Vec::new(), exchanges: Vec::new(), counter: 0 };
        it.queues = (0..QUEUES).map(|index| it.queue_definition(index)).collect();
        it.exchanges = (0..EXCHANGES).map(|index| it.exchange_definition(index)).collect();
        it
    }

    fn name(&self, kind: &str, index: usize) -> String {
        format!("s{}-{kind}{index}", self.seed)
    }

    /// The last one is the dead-letter queue.
    pub fn queue_names(&self) -> Vec<String> {
        (0..=QUEUES).map(|index| self.name("q", index)).collect()
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())].clone()
    }

    fn percent(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent, 100)
    }

    fn queue(&mut self) -> String {
        let index = self.random.random_range(0..QUEUES);
        self.name("q", index)
    }

    fn readable_queue(&mut self) -> String {
        if self.percent(20) { self.name("q", QUEUES) } else { self.queue() }
    }

    fn exchange(&mut self) -> String {
        let index = self.random.random_range(0..EXCHANGES);
        self.name("x", index)
    }

    /// A number in one of the encodings that client libraries choose.
    fn number(&mut self, value: i8) -> AMQPValue {
        use AMQPValue::{LongInt, LongLongInt, ShortInt, ShortShortInt};
        let wide = [ShortInt(value.into()), LongInt(value.into()), LongLongInt(value.into())];
        if self.percent(25) { ShortShortInt(value) } else { self.pick(&wide) }
    }

    fn queue_definition(&mut self, index: usize) -> queue::Declare {
        let mut arguments = Vec::new();
        let overflow = string(self.pick(&["drop-head", "reject-publish", "reject-publish-dlx"]));
        match self.random.random_range(0..8) {
            0 | 1 => arguments.extend([("x-max-length", self.number(3)), ("x-overflow", overflow)]),
            2 => arguments
                .extend([("x-max-length-bytes", self.number(40)), ("x-overflow", overflow)]),
            3 => arguments.push(("x-max-priority", self.number(3))),
            4 => arguments.push(("x-message-ttl", self.number(0))),
            5 => arguments.push(("x-consumer-timeout", AMQPValue::LongInt(7_200_000))),
            _ => {}
        }
        if index == 0 && self.percent(50) {
            arguments.push(("x-dead-letter-exchange", string(&self.name("dlx", 0))));
        } else if index == 0 {
            arguments.push(("x-dead-letter-exchange", string("")));
            arguments.push(("x-dead-letter-routing-key", string(&self.name("q", QUEUES))));
        }
        let exclusive = self.percent(10);
        queue::Declare {
            queue: self.name("q", index).into(),
            durable: !exclusive && self.percent(75),
            exclusive,
            auto_delete: self.percent(15),
            arguments: table(&arguments),
            ..Default::default()
        }
    }

    fn exchange_definition(&mut self, index: usize) -> exchange::Declare {
        let alternate = [("alternate-exchange", string(&self.exchange()))];
        exchange::Declare {
            exchange: self.name("x", index).into(),
            kind: self.pick(&["direct", "topic", "fanout", "headers"]).into(),
            durable: self.percent(50),
            auto_delete: self.percent(15),
            internal: index == 0 && self.percent(20),
            arguments: table(if self.percent(30) { &alternate } else { &[] }),
            ..Default::default()
        }
    }

    /// Declares everything and adds a few bindings.
    pub fn setup(&mut self, slot: usize) -> Vec<Request> {
        let (dlx, dead) = (self.name("dlx", 0), self.name("q", QUEUES));
        let mut requests = vec![
            declare_exchange(&dlx, "fanout", &[]),
            declare(&dead, &[]),
            bind(&dlx, "", &dead, &[]),
        ];
        requests.extend(self.queues.iter().map(|queue| declare_from(slot, queue.clone())));
        let exchanges = self.exchanges.iter().cloned().map(exchange::AMQPMethod::Declare);
        requests.extend(exchanges.map(exchange_call));
        requests.extend((0..5).map(|_| self.binding(true)));
        requests
    }

    /// Requests for one channel. `slot` identifies it among the channels of all connections.
    pub fn step(&mut self, slot: usize, channel: &mut ChannelState) -> Vec<Request> {
        let mut requests = self.any_step(slot, channel);
        for request in &mut requests {
            self.avoid_requeue_in_parts(request, channel);
        }
        requests
    }

    /// RabbitMQ requeues separately for each queue and consumer tag, and delivers in between.
    fn avoid_requeue_in_parts(&self, request: &mut Request, channel: &mut ChannelState) {
        let (Request::Call(AMQPClass::Basic(method)) | Request::Send(AMQPClass::Basic(method))) =
            request
        else {
            return;
        };
        let has_several = channel.sources.len() > 1;
        let (queue, tag) = match method {
            basic::AMQPMethod::Get(get) if !get.no_ack => (&mut get.queue, String::new()),
            basic::AMQPMethod::Consume(it) if !it.no_ack => {
                (&mut it.queue, it.consumer_tag.to_string())
            }
            basic::AMQPMethod::Nack(nack) if nack.multiple && has_several => {
                nack.requeue = false;
                return;
            }
            _ => return,
        };
        // When the channel closes, a dead letter would race with a requeue into the same queue.
        let pair = [self.name("q", 0), self.name("q", QUEUES)];
        let is_counterpart = |other: &String| pair.contains(other) && other != queue.as_str();
        if pair.contains(&queue.to_string())
            && channel.sources.iter().any(|it| is_counterpart(&it.0))
        {
            *queue = self.name("q", 1).into();
        }
        channel.sources.insert((queue.to_string(), tag));
    }

    fn any_step(&mut self, slot: usize, channel: &mut ChannelState) -> Vec<Request> {
        match self.random.random_range(0..100) {
            0..34 => self.publishes(channel),
            34..54 if !channel.unsettled.is_empty() => self.settlement(channel),
            34..56 => vec![get(&self.readable_queue(), self.percent(30))],
            56..68 => self.consumer(slot, channel),
            68..76 => vec![self.declaration(slot)],
            76..82 => vec![self.binding(true)],
            82..84 => vec![self.binding(false)],
            84..86 => vec![purge(&self.readable_queue())],
            86 => vec![delete(&self.queue(), self.percent(40), self.percent(40))],
            87 => self.setup(slot),
            88 => {
                let (exchange, if_unused) = (self.exchange().into(), self.percent(50));
                let delete = exchange::Delete { exchange, if_unused, nowait: false };
                vec![exchange_call(exchange::AMQPMethod::Delete(delete))]
            }
            89..91 if channel.sources.len() > 1 => vec![fence()],
            89..91 => {
                channel.unsettled.clear();
                vec![basic_call(basic::AMQPMethod::Recover(basic::Recover { requeue: true }))]
            }
            91..95 => vec![confirm_select()],
            95..98 => {
                channel.is_transactional = true;
                vec![tx_select()]
            }
            98 => vec![self.pick(&[tx_commit(), tx_rollback()])],
            _ => vec![ack(10_000, false)],
        }
    }

    fn declaration(&mut self, slot: usize) -> Request {
        let is_changed = self.percent(15);
        if self.percent(30) {
            let mut declare = self.pick(&self.exchanges.clone());
            declare.durable ^= is_changed;
            return exchange_call(exchange::AMQPMethod::Declare(declare));
        }
        let mut declare = self.pick(&self.queues.clone());
        declare.auto_delete ^= is_changed;
        declare_from(slot, declare)
    }

    fn binding(&mut self, binds: bool) -> Request {
        let (source, routing_key) = (self.exchange().into(), self.pick(&PATTERNS).into());
        let mut arguments = Vec::new();
        if binds && self.percent(50) {
            let kind = self.pick(&[string("red"), AMQPValue::Void]);
            let matching = string(self.pick(&["all", "any"]));
            arguments.extend([("x-match", matching), ("version", self.number(2)), ("kind", kind)]);
        }
        let (arguments, nowait) = (table(&arguments), false);
        if self.percent(20) {
            let destination = self.exchange().into();
            return exchange_call(if binds {
                let bind = exchange::Bind { destination, source, routing_key, nowait, arguments };
                exchange::AMQPMethod::Bind(bind)
            } else {
                let unbind =
                    exchange::Unbind { destination, source, routing_key, nowait, arguments };
                exchange::AMQPMethod::Unbind(unbind)
            });
        }
        let (queue, exchange) = (self.queue().into(), source);
        queue_call(if binds {
            queue::AMQPMethod::Bind(queue::Bind { queue, exchange, routing_key, nowait, arguments })
        } else {
            queue::AMQPMethod::Unbind(queue::Unbind { queue, exchange, routing_key, arguments })
        })
    }

    fn consumer(&mut self, slot: usize, channel: &mut ChannelState) -> Vec<Request> {
        if let Some(tag) = channel.consumer.take() {
            return vec![cancel(&tag)];
        }
        self.counter += 1;
        let prefix = if self.percent(20) { NO_ACK_PREFIX } else { "consumer" };
        let tag = channel.consumer.insert(format!("{prefix}{}", self.counter));
        let consume = basic::Consume {
            queue: self.readable_queue().into(),
            consumer_tag: tag.as_str().into(),
            no_ack: !needs_ack(tag),
            exclusive: self.percent(10),
            arguments: table(&[("x-priority", self.number(slot as i8))]),
            ..Default::default()
        };
        vec![
            qos(self.pick(&[0, 1, 1, 2, 3]), false),
            basic_call(basic::AMQPMethod::Consume(consume)),
        ]
    }

    fn settlement(&mut self, channel: &mut ChannelState) -> Vec<Request> {
        let (tag, multiple) = (self.pick(&channel.unsettled), self.percent(30));
        let reject = basic::Reject { delivery_tag: tag, requeue: self.percent(50) };
        let reject = Request::Send(AMQPClass::Basic(basic::AMQPMethod::Reject(reject)));
        let settlements =
            [ack(tag, multiple), nack(tag, multiple, true), nack(tag, multiple, false)];
        let is_reject = !multiple && self.percent(25);
        let mut requests = vec![if is_reject { reject } else { self.pick(&settlements) }];
        if channel.is_transactional && self.percent(30) {
            requests.push(tx_rollback());
            return requests;
        }
        requests.extend(channel.is_transactional.then(tx_commit));
        channel.unsettled.retain(|other| if multiple { *other > tag } else { *other != tag });
        if channel.consumer.is_none() && self.percent(60) {
            requests.push(get(&self.queue(), false));
        }
        requests
    }

    /// A burst of messages, often followed at once by a request that must see them.
    fn publishes(&mut self, channel: &ChannelState) -> Vec<Request> {
        let (exchange, key) = if self.percent(60) {
            (String::new(), self.queue())
        } else {
            // The first exchange may be internal, which Rung reports only at the commit.
            let index = self.random.random_range(usize::from(channel.is_transactional)..EXCHANGES);
            (self.name("x", index), self.pick(&KEYS).to_owned())
        };
        let mandatory = self.percent(30);
        let (exchange_name, routing_key) = (exchange.as_str().into(), key.as_str().into());
        let method =
            basic::Publish { exchange: exchange_name, routing_key, mandatory, immediate: false };
        let properties = self.properties();
        let mut requests = Vec::new();
        for _ in 0..self.pick(&[1, 1, 1, 2, 5]) {
            self.counter += 1;
            let body = format!("{}{}", self.counter, ".".repeat(self.random.random_range(0..20)));
            let content = Content { properties: properties.clone(), body };
            requests.push(Request::Publish(method.clone(), Box::new(content)));
        }
        if channel.is_transactional {
            // A failed commit closes the channel, which races with deliveries to its consumer.
            requests.push(if channel.consumer.is_none() && self.percent(80) {
                tx_commit()
            } else {
                tx_rollback()
            });
        }
        if exchange.is_empty() && channel.consumer.is_none() && self.percent(40) {
            let observers =
                [get(&key, true), get(&key, false), purge(&key), delete(&key, false, true)];
            requests.push(self.pick(&observers));
        }
        requests
    }

    fn properties(&mut self) -> AMQPProperties {
        let mut headers = Vec::new();
        for name in ["CC", "BCC"] {
            if self.percent(12) {
                let keys = vec![string(&self.queue()), string(self.pick(&KEYS)), self.number(1)];
                headers.push((name, AMQPValue::FieldArray(keys.into())));
            }
        }
        if self.percent(40) {
            let version = self.pick(&[1, 2, 2]);
            headers.push(("version", self.number(version)));
        }
        if self.percent(30) {
            headers.push(("kind", string(self.pick(&["red", "blue"]))));
        }
        if self.percent(10) {
            headers.push((BINARY_PLACEHOLDER, AMQPValue::FieldTable(table(&headers))));
        }
        if self.percent(5) {
            headers.push(("x-delay", self.pick(&[AMQPValue::LongInt(-5_000), string("5000")])));
        }
        let mut properties =
            if headers.is_empty() { AMQPProperties::default() } else { with_headers(&headers) };
        if self.percent(30) {
            properties = properties.with_priority(self.pick(&[0, 1, 3, 200]));
        }
        // RabbitMQ counts an expired message that overtakes others until the next delivery.
        if properties.priority().is_none() && self.percent(20) {
            properties = properties.with_expiration(self.pick(&["0", "5184000000"]).into());
        }
        if self.percent(20) {
            properties = properties.with_correlation_id(BINARY_PLACEHOLDER.into());
        }
        if self.percent(10) {
            properties =
                properties.with_delivery_mode(2).with_timestamp(7).with_user_id("app".into());
        }
        properties
    }
}

/// Only the first connection owns exclusive queues, so that it can inspect all queues.
fn declare_from(slot: usize, mut declare: queue::Declare) -> Request {
    declare.exclusive &= slot < 2;
    queue_call(queue::AMQPMethod::Declare(declare))
}
