//! The arguments of queues and messages, all that the broker knows, in one place. Names
//! and meanings are those of RabbitMQ and its plugins.
//!
//! # Of a queue
//!
//! | argument | meaning |
//! | --- | --- |
//! | `x-max-priority` | Messages have priorities from 0 to this number, 255 at most. Without it all are equal. |
//! | `x-message-ttl` | Milliseconds after which a message that waits becomes a dead letter. It is noticed at the head of the queue. |
//! | `x-expires` | Milliseconds after which the queue is deleted if nobody consumes, gets or declares it. |
//! | `x-max-length`, `x-max-length-bytes` | How many messages, and bytes of bodies, may wait. |
//! | `x-overflow` | What happens beyond that: `drop-head` (the oldest become dead letters), `reject-publish` (new ones get `basic.nack`) or `reject-publish-dlx` (they also become dead letters). |
//! | `x-dead-letter-exchange`, `x-dead-letter-routing-key` | Where messages go that are rejected, expire, are dropped or come back too often. Without an exchange they end. |
//! | `x-delivery-limit` | A message that was returned more often than this becomes a dead letter. Without it there is no limit. |
//! | `x-delayed-retry-type` | `all` delays messages that are returned, `disabled` does not. `failed` and `returned` mean `all`. |
//! | `x-delayed-retry-min`, `x-delayed-retry-max` | Milliseconds: the delay is the first number times the returns of the message, and at most the second. |
//! | `x-message-deduplication` | `true`: a message is dropped while another one with the same `x-deduplication-header` is in the queue. |
//! | `x-single-active-consumer` | `true`: one consumer gets everything, the next one takes over when it has gone. |
//!
//! `x-queue-type` may be `classic` or `quorum`, which is the same here: what is durable is
//! on a quorum. `x-queue-mode`, `x-queue-version`, `x-dead-letter-strategy` and those that say where copies
//! are have no meaning here and are accepted, like `x-consumer-timeout` and `x-max-in-memory-*`.
//! Other arguments with `x-` are refused.
//!
//! # Of a message
//!
//! | header | meaning |
//! | --- | --- |
//! | `x-delay` | Milliseconds before the message comes into its queues. |
//! | `CC`, `BCC` | Additional routing keys. `BCC` is removed before delivery. |
//! | `x-deduplication-header` | See `x-message-deduplication`. |
//!
//! # Of a consumer
//!
//! `x-priority`: consumers with a higher number are served first, while they take more.
//!
//! # Of an exchange
//!
//! `alternate-exchange` gets what no binding wants. An exchange of the type
//! `x-delayed-message` is one of the type in `x-delayed-type`.

use std::time::Duration;

use amq_protocol::types::{AMQPValue, FieldTable};

use crate::link::Refusal;
use crate::refusal;

/// How a queue behaves.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct QueueOptions {
    pub max_priority: u8,
    pub ttl: Option<Duration>,
    pub expires: Option<Duration>,
    pub max_length: Option<u64>,
    pub max_bytes: Option<u64>,
    pub overflow: Overflow,
    pub dead_letters: Option<DeadLetters>,
    pub delivery_limit: Option<u32>,
    pub retry: Option<Retry>,
    pub drops_duplicates: bool,
    pub single_consumer: bool,
}

/// What happens when a queue reaches its length limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Overflow {
    #[default]
    DropHead,
    RejectPublish,
    /// The rejected message is also dead-lettered.
    RejectPublishDlx,
}

/// Where dead letters go.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DeadLetters {
    pub exchange: String,
    /// Otherwise the key that the message had.
    pub routing_key: Option<String>,
}

/// How long a message that was returned waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Retry {
    min: Duration,
    max: Duration,
}

impl Retry {
    /// Before it is delivered again, having been returned so often.
    pub fn delay(self, returns: u32) -> Duration {
        self.min.saturating_mul(returns.max(1)).min(self.max)
    }
}

/// What means something to RabbitMQ and nothing here.
const ACCEPTED: &[&str] = &[
    "x-queue-mode",
    "x-queue-version",
    "x-queue-master-locator",
    "x-queue-leader-locator",
    "x-quorum-initial-group-size",
    "x-quorum-target-group-size",
    "x-dead-letter-strategy",
    "x-ha-policy",
    "x-ha-nodes",
    "x-consumer-timeout",
    "x-max-in-memory-length",
    "x-max-in-memory-bytes",
    "x-initial-cluster-size",
    "x-ha-all",
    "x-ha-mode",
    "x-ha-params",
    "x-ha-policy-params",
    "x-ha-sync-mode",
];

/// No delay or life is longer, in milliseconds: some ten years.
pub(crate) const LONGEST: u64 = 10 * 366 * 24 * 3_600 * 1_000;

impl QueueOptions {
    /// What the arguments of a declaration say.
    pub fn parse(arguments: &FieldTable, durable: bool) -> Result<Self, Refusal> {
        let mut options = QueueOptions::default();
        let mut retry = (false, None, None);
        let mut routing_key = None;
        for (name, value) in arguments.inner() {
            let argument = Argument { name: name.as_str(), value };
            match argument.name {
                "x-max-priority" => {
                    let most = argument.number(0, 255)?;
                    options.max_priority = u8::try_from(most).unwrap_or(u8::MAX);
                }
                "x-message-ttl" => options.ttl = Some(argument.time(0)?),
                "x-expires" => options.expires = Some(argument.time(1)?),
                "x-max-length" => options.max_length = Some(argument.number(0, u64::MAX)?),
                "x-max-length-bytes" => options.max_bytes = Some(argument.number(0, u64::MAX)?),
                "x-overflow" => {
                    let modes = ["drop-head", "reject-publish", "reject-publish-dlx"];
                    options.overflow = match argument.one_of(&modes)? {
                        "drop-head" => Overflow::DropHead,
                        "reject-publish" => Overflow::RejectPublish,
                        _ => Overflow::RejectPublishDlx,
                    };
                }
                "x-dead-letter-exchange" => {
                    let exchange = argument.text()?.to_owned();
                    options.dead_letters = Some(DeadLetters { exchange, routing_key: None });
                }
                "x-dead-letter-routing-key" => routing_key = Some(argument.text()?.to_owned()),
                "x-delivery-limit" => options.delivery_limit = argument.limit()?,
                "x-delayed-retry-type" => {
                    let how = argument.one_of(&["all", "failed", "returned", "disabled"])?;
                    retry.0 = how != "disabled";
                }
                "x-delayed-retry-min" => retry.1 = Some(argument.time(1)?),
                "x-delayed-retry-max" => retry.2 = Some(argument.time(1)?),
                "x-message-deduplication" => options.drops_duplicates = argument.yes()?,
                "x-single-active-consumer" => options.single_consumer = argument.yes()?,
                "x-queue-type" => drop(argument.one_of(&["classic", "quorum"])?),
                name if ACCEPTED.contains(&name) || !name.starts_with("x-") => {}
                _ => return Err(argument.refused("is not supported")),
            }
        }
        match (&mut options.dead_letters, routing_key) {
            (Some(dead_letters), key) => dead_letters.routing_key = key,
            (None, None) => {}
            (None, Some(_)) => {
                return Err(refusal(406, "x-dead-letter-routing-key needs x-dead-letter-exchange"));
            }
        }
        if let (true, Some(min), max) = retry {
            options.retry = Some(Retry { min, max: max.unwrap_or(min).max(min) });
        }
        if !durable && (options.drops_duplicates || options.retry.is_some()) {
            let text = "x-message-deduplication and x-delayed-retry-type need a durable queue";
            return Err(refusal(406, text));
        }
        Ok(options)
    }

    /// Whether a job may be removed as soon as it arrives.
    pub fn may_drop_jobs(&self) -> bool {
        let is_limited = self.max_length.is_some() || self.max_bytes.is_some();
        is_limited || self.drops_duplicates || self.ttl == Some(Duration::ZERO)
    }

    /// The first argument that differs between two declarations.
    pub fn difference(&self, other: &Self) -> Option<&'static str> {
        let exchange = |of: &Self| of.dead_letters.as_ref().map(|it| it.exchange.clone());
        let differences = [
            ("x-max-priority", self.max_priority != other.max_priority),
            ("x-message-ttl", self.ttl != other.ttl),
            ("x-expires", self.expires != other.expires),
            ("x-max-length", self.max_length != other.max_length),
            ("x-max-length-bytes", self.max_bytes != other.max_bytes),
            ("x-overflow", self.overflow != other.overflow),
            ("x-dead-letter-exchange", exchange(self) != exchange(other)),
            ("x-dead-letter-routing-key", self.dead_letters != other.dead_letters),
            ("x-delivery-limit", self.delivery_limit != other.delivery_limit),
            ("x-delayed-retry-*", self.retry != other.retry),
            ("x-message-deduplication", self.drops_duplicates != other.drops_duplicates),
            ("x-single-active-consumer", self.single_consumer != other.single_consumer),
        ];
        differences.into_iter().find_map(|(name, differs)| differs.then_some(name))
    }
}

/// The priority that a consumer asks for.
pub(crate) fn consumer_priority(arguments: &FieldTable) -> Result<i64, Refusal> {
    match arguments.inner().get("x-priority") {
        None => Ok(0),
        Some(value) => whole(value)
            .ok_or_else(|| Argument { name: "x-priority", value }.refused("is not a number")),
    }
}

/// A number of whatever width a client has chosen.
pub(crate) fn whole(value: &AMQPValue) -> Option<i64> {
    match *value {
        AMQPValue::ShortShortInt(it) => Some(it.into()),
        AMQPValue::ShortShortUInt(it) => Some(it.into()),
        AMQPValue::ShortInt(it) => Some(it.into()),
        AMQPValue::ShortUInt(it) => Some(it.into()),
        AMQPValue::LongInt(it) => Some(it.into()),
        AMQPValue::LongUInt(it) => Some(it.into()),
        AMQPValue::LongLongInt(it) => Some(it),
        _ => None,
    }
}

/// A text, if it is one.
pub(crate) fn text(value: &AMQPValue) -> Option<&str> {
    match value {
        AMQPValue::LongString(it) => std::str::from_utf8(it.as_bytes()).ok(),
        AMQPValue::ShortString(it) => Some(it.as_str()),
        _ => None,
    }
}

#[derive(Clone, Copy)]
struct Argument<'a> {
    name: &'a str,
    value: &'a AMQPValue,
}

impl<'a> Argument<'a> {
    fn refused(self, why: &str) -> Refusal {
        refusal(406, format!("the argument {} {why}", self.name))
    }

    fn number(self, least: u64, most: u64) -> Result<u64, Refusal> {
        let number = whole(self.value).and_then(|it| u64::try_from(it).ok());
        let fits = number.filter(|it| (least..=most).contains(it));
        fits.ok_or_else(|| self.refused(&format!("is not a number from {least} to {most}")))
    }

    fn time(self, least: u64) -> Result<Duration, Refusal> {
        self.number(least, LONGEST).map(Duration::from_millis)
    }

    /// RabbitMQ takes -1 for none.
    fn limit(self) -> Result<Option<u32>, Refusal> {
        if whole(self.value) == Some(-1) {
            return Ok(None);
        }
        let limit = self.number(0, u32::MAX.into())?;
        Ok(u32::try_from(limit).ok())
    }

    fn text(self) -> Result<&'a str, Refusal> {
        text(self.value).ok_or_else(|| self.refused("is not a string"))
    }

    fn yes(self) -> Result<bool, Refusal> {
        match self.value {
            AMQPValue::Boolean(yes) => Ok(*yes),
            _ => Err(self.refused("is not a boolean")),
        }
    }

    fn one_of(self, values: &[&str]) -> Result<&'a str, Refusal> {
        let value = self.text()?;
        if values.contains(&value) {
            return Ok(value);
        }
        Err(self.refused(&format!("is \"{value}\" but must be one of: {}", values.join(", "))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &[(&str, AMQPValue)]) -> Result<QueueOptions, Refusal> {
        let mut table = FieldTable::default();
        for (name, value) in arguments {
            table.insert((*name).into(), value.clone());
        }
        QueueOptions::parse(&table, true)
    }

    fn long(text: &str) -> AMQPValue {
        AMQPValue::LongString(text.into())
    }

    #[test]
    fn numbers_may_have_any_width() {
        for value in [AMQPValue::ShortShortInt(9), AMQPValue::LongLongInt(9), AMQPValue::LongInt(9)]
        {
            let options = parse(&[("x-max-priority", value.clone()), ("x-message-ttl", value)]);
            let options = options.unwrap();
            assert_eq!((options.max_priority, options.ttl), (9, Some(Duration::from_millis(9))));
        }
    }

    #[test]
    fn what_cannot_be_meant_is_refused_with_its_name() {
        for (name, value) in [
            ("x-max-priority", AMQPValue::LongInt(256)),
            ("x-expires", AMQPValue::LongInt(0)),
            ("x-message-ttl", AMQPValue::LongInt(-1)),
            ("x-overflow", long("drop-tail")),
            ("x-queue-type", long("stream")),
            ("x-mesage-ttl", AMQPValue::LongInt(5)),
            ("x-dead-letter-routing-key", long("k")),
        ] {
            let refused = parse(&[(name, value)]).unwrap_err();
            assert!(refused.code == 406 && refused.text.contains(name), "{refused:?}");
        }
    }

    #[test]
    fn each_return_is_delayed_longer_up_to_a_limit() {
        let options = parse(&[
            ("x-delayed-retry-type", long("all")),
            ("x-delayed-retry-min", AMQPValue::LongInt(100)),
            ("x-delayed-retry-max", AMQPValue::LongInt(250)),
        ]);
        let retry = options.unwrap().retry.unwrap();
        let delays = [1, 2, 3, u32::MAX].map(|returns| retry.delay(returns).as_millis());
        assert_eq!(delays, [100, 200, 250, 250]);
        assert_eq!(parse(&[("x-delayed-retry-min", AMQPValue::LongInt(1))]).unwrap().retry, None);
    }
}
