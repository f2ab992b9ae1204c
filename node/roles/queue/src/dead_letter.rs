//! What a dead letter tells of its deaths: the header `x-death` and its kin, as RabbitMQ
//! writes them, so that what clients do with them works.

use amq_protocol::types::{AMQPValue, FieldArray, FieldTable, ShortString};
use bytes::Bytes;

use crate::arguments::{text, whole};
use crate::link::Message;
use crate::properties::{Field, Headers, Properties};
use crate::publish_options::routing_keys;

/// Why a message became a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    Rejected,
    Expired,
    /// The queue was too long.
    MaxLen,
    /// It came back too often.
    DeliveryLimit,
}

impl Reason {
    pub fn name(self) -> &'static str {
        match self {
            Reason::Rejected => "rejected",
            Reason::Expired => "expired",
            Reason::MaxLen => "maxlen",
            Reason::DeliveryLimit => "delivery_limit",
        }
    }
}

/// The last death of a dead letter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Death {
    /// Where it died.
    pub queue: String,
    /// `rejected`, `expired`, `maxlen` or `delivery_limit`.
    pub reason: String,
    /// In seconds since 1970.
    pub at: u64,
    /// How often it died there for that reason.
    pub count: u64,
}

/// How a message died last, if it is a dead letter.
pub fn last_death(message: &Message) -> Option<Death> {
    let death = deaths(Properties::parse(&message.properties)?.headers()).into_iter().next()?;
    let at = match death.inner().get("time") {
        Some(AMQPValue::Timestamp(seconds)) => *seconds,
        _ => 0,
    };
    let count = death.inner().get("count").and_then(whole).unwrap_or(1);
    Some(Death {
        queue: field(&death, "queue")?.to_owned(),
        reason: field(&death, "reason").unwrap_or_default().to_owned(),
        at,
        count: u64::try_from(count).unwrap_or(1),
    })
}

/// Deaths that are told of one message; older ones are forgotten.
const MOST: usize = 64;

/// A message that died in a queue, as it leaves for the exchange of dead letters. Nothing
/// if its properties are malformed. `is_rerouted`: the queue has a dead-letter routing key.
pub(crate) fn dead_letter(
    message: &Message,
    queue: &str,
    reason: Reason,
    seconds: u64,
    is_rerouted: bool,
) -> Option<Bytes> {
    let properties = Properties::parse(&message.properties)?;
    let headers = properties.headers();
    let mut deaths = deaths(headers);
    let same = |death: &FieldTable| is_of(death, queue, Some(reason));
    let mut death = match deaths.iter().position(same) {
        Some(at) => deaths.remove(at),
        None => FieldTable::default(),
    };
    let count = death.inner().get("count").and_then(whole).unwrap_or(0);
    put(&mut death, "count", AMQPValue::LongLongInt(count.saturating_add(1)));
    put(&mut death, "time", AMQPValue::Timestamp(seconds));
    if count == 0 {
        put(&mut death, "reason", long(reason.name()));
        put(&mut death, "queue", long(queue));
        put(&mut death, "exchange", long(&message.exchange));
        let copies = routing_keys(headers.get("CC")).unwrap_or_default();
        let keys = std::iter::once(&message.routing_key).chain(&copies).map(|key| long(key));
        let keys = FieldArray::from(keys.collect::<Vec<_>>());
        put(&mut death, "routing-keys", AMQPValue::FieldArray(keys));
        // It must not expire again where it goes.
        if let Some(expiration) = properties.get(Field::Expiration) {
            put(&mut death, "original-expiration", AMQPValue::LongString(expiration.into()));
        }
    }
    deaths.insert(0, death);
    deaths.truncate(MOST);
    let deaths = deaths.into_iter().map(AMQPValue::FieldTable).collect::<Vec<_>>();
    let mut added = vec![("x-death", AMQPValue::FieldArray(deaths.into()))];
    for (first, last, value) in [
        ("x-first-death-reason", "x-last-death-reason", reason.name()),
        ("x-first-death-queue", "x-last-death-queue", queue),
        ("x-first-death-exchange", "x-last-death-exchange", &message.exchange),
    ] {
        if !headers.contains(first) {
            added.push((first, long(value)));
        }
        added.push((last, long(value)));
    }
    let removed: &[&str] = if is_rerouted { &["CC", "BCC"] } else { &["BCC"] };
    Some(properties.with(Field::Expiration, None).encode_with_headers(removed, &added))
}

/// Whether a message that would come into a queue as a dead letter has been there, and
/// nobody has rejected it since: then it goes in a circle by itself, and ends.
pub(crate) fn goes_in_a_circle(properties: &Bytes, queue: &str) -> bool {
    let deaths = Properties::parse(properties).map(|it| deaths(it.headers())).unwrap_or_default();
    let Some(since) = deaths.iter().position(|death| is_of(death, queue, None)) else {
        return false;
    };
    let rejected = |death: &FieldTable| field(death, "reason") == Some(Reason::Rejected.name());
    !deaths[..=since].iter().any(rejected)
}

fn deaths(headers: Headers<'_>) -> Vec<FieldTable> {
    let Some(AMQPValue::FieldArray(deaths)) = headers.get("x-death") else {
        return Vec::new();
    };
    let table = |death: &AMQPValue| match death {
        AMQPValue::FieldTable(death) => Some(death.clone()),
        _ => None,
    };
    deaths.as_slice().iter().filter_map(table).collect()
}

fn is_of(death: &FieldTable, queue: &str, reason: Option<Reason>) -> bool {
    field(death, "queue") == Some(queue)
        && reason.is_none_or(|reason| field(death, "reason") == Some(reason.name()))
}

fn field<'a>(table: &'a FieldTable, name: &str) -> Option<&'a str> {
    table.inner().get(name).and_then(text)
}

fn long(text: &str) -> AMQPValue {
    AMQPValue::LongString(text.into())
}

fn put(table: &mut FieldTable, name: &str, value: AMQPValue) {
    table.insert(ShortString::from(name), value);
}

#[cfg(test)]
mod tests {
    use amq_protocol::protocol::basic::{AMQPProperties, gen_properties, parse_properties};

    use super::*;

    fn dies(message: &mut Message, queue: &str, reason: Reason) {
        message.properties = dead_letter(message, queue, reason, 7, false).unwrap();
        message.exchange = "dead".to_owned();
    }

    fn message() -> Message {
        let properties = AMQPProperties::default().with_expiration("90".into()).with_priority(3);
        Message {
            exchange: "work".to_owned(),
            routing_key: "resize".to_owned(),
            properties: gen_properties(&properties)(Vec::new().into()).unwrap().write.into(),
            body: Bytes::from_static(b"body"),
        }
    }

    fn deaths_of(message: &Message) -> Vec<FieldTable> {
        deaths(Properties::parse(&message.properties).unwrap().headers())
    }

    fn headers(message: &Message) -> FieldTable {
        parse_properties(&message.properties[..]).unwrap().1.headers().clone().unwrap()
    }

    #[test]
    fn deaths_are_told_newest_first_and_counted_by_queue_and_reason() {
        let mut message = message();
        dies(&mut message, "jobs", Reason::Expired);
        dies(&mut message, "waits", Reason::Expired);
        dies(&mut message, "jobs", Reason::Rejected);
        dies(&mut message, "jobs", Reason::Expired);
        let headers = headers(&message);
        let told = |death: &FieldTable| {
            let count = whole(&death.inner()["count"]).unwrap();
            format!(
                "{} {} {count}",
                field(death, "queue").unwrap(),
                field(death, "reason").unwrap()
            )
        };
        let deaths: Vec<String> = deaths_of(&message).iter().map(told).collect();
        assert_eq!(deaths, ["jobs expired 2", "jobs rejected 1", "waits expired 1"]);
        assert_eq!(field(&headers, "x-first-death-exchange"), Some("work"));
        assert_eq!(field(&headers, "x-last-death-exchange"), Some("dead"));
    }

    #[test]
    fn a_dead_letter_does_not_expire_again_and_says_that_it_would_have() {
        let mut message = message();
        dies(&mut message, "jobs", Reason::Expired);
        let properties = parse_properties(&message.properties[..]).unwrap().1;
        assert_eq!((properties.expiration(), *properties.priority()), (&None, Some(3)));
        assert_eq!(field(&deaths_of(&message)[0], "original-expiration"), Some("90"));
    }

    #[test]
    fn only_what_nobody_rejected_goes_in_a_circle() {
        let mut message = message();
        assert!(!goes_in_a_circle(&message.properties, "jobs"));
        dies(&mut message, "jobs", Reason::Expired);
        assert!(goes_in_a_circle(&message.properties, "jobs"));
        assert!(!goes_in_a_circle(&message.properties, "waits"));
        dies(&mut message, "waits", Reason::Rejected);
        assert!(!goes_in_a_circle(&message.properties, "jobs"));
    }
}
