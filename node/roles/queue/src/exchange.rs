//! Exchanges, what is bound to them, and which queues a message reaches.

use std::collections::{BTreeMap, HashMap, HashSet};

use amq_protocol::types::{AMQPValue, FieldTable, ShortString};
use serde::{Deserialize, Serialize};

use crate::arguments::{text, whole};
use crate::link::{Binding, Destination, Refusal};
use crate::properties::Headers;
use crate::{refusal, topic};

/// How an exchange compares messages with its bindings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Kind {
    Direct,
    Fanout,
    Topic,
    Headers,
}

impl Kind {
    fn parse(kind: &str, arguments: &FieldTable) -> Result<Self, Refusal> {
        match kind {
            "direct" => Ok(Kind::Direct),
            "fanout" => Ok(Kind::Fanout),
            "topic" => Ok(Kind::Topic),
            "headers" => Ok(Kind::Headers),
            "x-delayed-message" => match arguments.inner().get("x-delayed-type").and_then(text) {
                Some(of) if of != kind => Kind::parse(of, arguments),
                _ => Err(refusal(406, "x-delayed-type must specify an exchange type")),
            },
            _ => {
                let known = "direct, fanout, topic, headers and x-delayed-message";
                Err(refusal(
                    503,
                    format!("unknown exchange type \"{kind}\"; the types are {known}"),
                ))
            }
        }
    }
}

/// What a declaration says of an exchange.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ExchangeRecord {
    pub kind: Kind,
    pub durable: bool,
    pub auto_delete: bool,
    pub internal: bool,
    pub alternate: Option<String>,
    /// Declared with the type `x-delayed-message`.
    #[serde(default)]
    pub delayed: bool,
}

impl ExchangeRecord {
    pub fn new(
        kind: &str,
        (durable, auto_delete, internal): (bool, bool, bool),
        arguments: &FieldTable,
    ) -> Result<Self, Refusal> {
        let alternate = arguments.inner().get("alternate-exchange").and_then(text);
        Ok(Self {
            kind: Kind::parse(kind, arguments)?,
            durable,
            auto_delete,
            internal,
            alternate: alternate.map(str::to_owned),
            delayed: kind == "x-delayed-message",
        })
    }

    /// The first attribute that differs between two declarations.
    pub fn difference(&self, other: &Self) -> Option<&'static str> {
        let differences = [
            ("type", self.kind != other.kind),
            ("durable", self.durable != other.durable),
            ("auto_delete", self.auto_delete != other.auto_delete),
            ("internal", self.internal != other.internal),
            ("alternate-exchange", self.alternate != other.alternate),
        ];
        differences.into_iter().find_map(|(name, differs)| differs.then_some(name))
    }
}

#[derive(Debug)]
struct Exchange {
    record: ExchangeRecord,
    /// By routing key.
    bindings: BTreeMap<String, Vec<(Destination, FieldTable)>>,
}

/// All exchanges of an app.
#[derive(Debug)]
pub(crate) struct Exchanges(HashMap<String, Exchange>);

/// So many exchanges, and bindings of each, there can be.
const MOST: usize = 65_536;

impl Default for Exchanges {
    /// Those that are always there.
    fn default() -> Self {
        let mut exchanges = Self(HashMap::new());
        for (name, kind) in [
            ("amq.direct", Kind::Direct),
            ("amq.fanout", Kind::Fanout),
            ("amq.topic", Kind::Topic),
            ("amq.headers", Kind::Headers),
            ("amq.match", Kind::Headers),
        ] {
            exchanges.insert(
                name,
                ExchangeRecord {
                    kind,
                    durable: true,
                    auto_delete: false,
                    internal: false,
                    alternate: None,
                    delayed: false,
                },
            );
        }
        exchanges
    }
}

impl Exchanges {
    pub fn get(&self, name: &str) -> Option<&ExchangeRecord> {
        self.0.get(name).map(|exchange| &exchange.record)
    }

    /// Adds an exchange, or replaces its record and keeps its bindings.
    pub fn insert(&mut self, name: &str, record: ExchangeRecord) {
        let bindings = self.0.remove(name).map(|known| known.bindings).unwrap_or_default();
        self.0.insert(name.to_owned(), Exchange { record, bindings });
    }

    pub fn non_durable(&self) -> Vec<(String, ExchangeRecord)> {
        let exchanges = self.0.iter().filter(|(_, exchange)| !exchange.record.durable);
        exchanges.map(|(name, exchange)| (name.clone(), exchange.record.clone())).collect()
    }

    pub fn bindings(&self) -> Vec<Binding> {
        self.0.iter().flat_map(|(name, exchange)| exchange.bindings(name)).collect()
    }

    /// Whether there can be no further exchange.
    pub fn is_full(&self) -> bool {
        self.0.len() >= MOST
    }

    pub fn is_used(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|exchange| !exchange.bindings.is_empty())
    }

    pub fn is_bound(&self, binding: &Binding) -> bool {
        let source = self.0.get(&binding.source);
        let bound = source.and_then(|source| source.bindings.get(&binding.routing_key));
        let is_same =
            |(to, with): &(_, _)| (to, with) == (&binding.destination, &binding.arguments);
        bound.is_some_and(|bound| bound.iter().any(is_same))
    }

    /// Whether the binding is new.
    pub fn bind(&mut self, binding: &Binding) -> Result<bool, Refusal> {
        let Binding { source, destination, routing_key, arguments } = binding;
        let exchange = self.0.get_mut(source).ok_or_else(|| no_exchange(source))?;
        if exchange.bindings.len() >= MOST {
            return Err(refusal(
                506,
                format!("the exchange \"{source}\" has reached the limit of {MOST} bindings"),
            ));
        }
        let bound = exchange.bindings.entry(routing_key.clone()).or_default();
        let is_new = !bound.iter().any(|(to, with)| to == destination && with == arguments);
        if is_new {
            bound.push((destination.clone(), arguments.clone()));
        }
        Ok(is_new)
    }

    /// Removes bindings, and the exchanges that end with their last one. Says which are gone.
    pub fn unbind(&mut self, binding: &Binding) -> Gone {
        let Binding { source, destination, routing_key, arguments } = binding;
        self.unbind_where(|from, key, to, with| {
            (from, key, to, with) == (source, routing_key, destination, arguments)
        })
    }

    /// Removes what leads to a queue or an exchange that is gone.
    pub fn unbind_all(&mut self, gone: &Destination) -> Gone {
        self.unbind_where(|_, _, to, _| to == gone)
    }

    /// Removes an exchange with everything that is bound to it or that it is bound to.
    pub fn remove(&mut self, name: &str) -> Gone {
        let Some(exchange) = self.0.remove(name) else { return Gone::default() };
        let mut gone =
            Gone { exchanges: vec![name.to_owned()], bindings: exchange.bindings(name).collect() };
        gone.add(self.unbind_all(&Destination::Exchange(name.to_owned())));
        gone
    }

    fn unbind_where(
        &mut self,
        matches: impl Fn(&String, &String, &Destination, &FieldTable) -> bool,
    ) -> Gone {
        let (mut gone, mut ended) = (Gone::default(), Vec::new());
        for (source, exchange) in &mut self.0 {
            let before = gone.bindings.len();
            exchange.bindings.retain(|routing_key, bound| {
                bound.retain(|(destination, arguments)| {
                    let goes = matches(source, routing_key, destination, arguments);
                    if goes {
                        gone.bindings.push(Binding {
                            source: source.clone(),
                            destination: destination.clone(),
                            routing_key: routing_key.clone(),
                            arguments: arguments.clone(),
                        });
                    }
                    !goes
                });
                !bound.is_empty()
            });
            let lost_some = gone.bindings.len() > before;
            if lost_some && exchange.bindings.is_empty() && exchange.record.auto_delete {
                ended.push(source.clone());
            }
        }
        for exchange in ended {
            gone.add(self.remove(&exchange));
        }
        gone
    }

    /// Names the queues that a message reaches, each once.
    pub fn route<'a>(
        &'a self,
        exchange: &'a str,
        routing_keys: impl Iterator<Item = &'a str> + Clone,
        headers: Headers<'_>,
    ) -> Vec<&'a str> {
        let mut queues = Vec::new();
        let mut seen = HashSet::new();
        let mut next = vec![exchange];
        while let Some(name) = next.pop() {
            if name.is_empty() {
                queues.extend(routing_keys.clone());
                continue;
            }
            let Some(exchange) = self.0.get(name).filter(|_| seen.insert(name)) else { continue };
            let before = (queues.len(), next.len());
            for routing_key in routing_keys.clone() {
                exchange.matching(routing_key, headers, &mut |destination| match destination {
                    Destination::Queue(queue) => queues.push(queue),
                    Destination::Exchange(exchange) => next.push(exchange),
                });
                if matches!(exchange.record.kind, Kind::Fanout | Kind::Headers) {
                    break;
                }
            }
            if before == (queues.len(), next.len()) {
                next.extend(exchange.record.alternate.as_deref());
            }
        }
        if queues.len() > 1 {
            queues.sort_unstable();
            queues.dedup();
        }
        queues
    }
}

/// What has gone with a binding, a queue or an exchange.
#[derive(Debug, Default)]
pub(crate) struct Gone {
    pub exchanges: Vec<String>,
    pub bindings: Vec<Binding>,
}

impl Gone {
    fn add(&mut self, other: Gone) {
        self.exchanges.extend(other.exchanges);
        self.bindings.extend(other.bindings);
    }
}

impl Exchange {
    fn bindings(&self, name: &str) -> impl Iterator<Item = Binding> {
        self.bindings.iter().flat_map(move |(routing_key, bound)| {
            bound.iter().map(move |(destination, arguments)| Binding {
                source: name.to_owned(),
                destination: destination.clone(),
                routing_key: routing_key.clone(),
                arguments: arguments.clone(),
            })
        })
    }

    fn matching<'a>(
        &'a self,
        routing_key: &str,
        headers: Headers<'_>,
        found: &mut impl FnMut(&'a Destination),
    ) {
        let mut all = |bound: &'a Vec<(Destination, FieldTable)>| {
            bound.iter().for_each(|(destination, _)| found(destination));
        };
        match self.record.kind {
            Kind::Direct => self.bindings.get(routing_key).into_iter().for_each(all),
            Kind::Fanout => self.bindings.values().for_each(all),
            Kind::Topic => {
                let bound = self.bindings.iter();
                let matching = bound.filter(|(pattern, _)| topic::matches(pattern, routing_key));
                matching.for_each(|(_, bound)| all(bound));
            }
            Kind::Headers => {
                let bound = self.bindings.values().flatten();
                let matching = bound.filter(|(_, wanted)| headers_match(wanted, headers));
                matching.for_each(|(destination, _)| found(destination));
            }
        }
    }
}

/// Whether headers are those that a binding wants: all of them, or any with `x-match`.
fn headers_match(wanted: &FieldTable, headers: Headers<'_>) -> bool {
    let how = wanted.inner().get("x-match").and_then(text).unwrap_or("all");
    let with_x = how.ends_with("-with-x");
    let has = |(name, value): (&ShortString, &AMQPValue)| match value {
        AMQPValue::Void => headers.contains(name.as_str()),
        _ => headers.get(name.as_str()).is_some_and(|found| is_same_value(&found, value)),
    };
    let counts = |name: &str| name != "x-match" && (with_x || !name.starts_with("x-"));
    let mut wanted = wanted.inner().iter().filter(|(name, _)| counts(name.as_str()));
    if how.starts_with("any") { wanted.any(has) } else { wanted.all(has) }
}

/// Compares values regardless of their encoding, which differs between client libraries.
fn is_same_value(one: &AMQPValue, other: &AMQPValue) -> bool {
    fn bytes(value: &AMQPValue) -> Option<&[u8]> {
        match value {
            AMQPValue::LongString(string) => Some(string.as_bytes()),
            AMQPValue::ByteArray(array) => Some(array.as_slice()),
            _ => None,
        }
    }
    let float = |value: &AMQPValue| match *value {
        AMQPValue::Float(number) => Some(f64::from(number)),
        AMQPValue::Double(number) => Some(number),
        _ => whole(value).map(|number| number as f64),
    };
    if let Some((one, other)) = whole(one).zip(whole(other)) {
        return one == other;
    }
    one == other
        || float(one).is_some_and(|number| Some(number) == float(other))
        || bytes(one).is_some_and(|string| Some(string) == bytes(other))
}

pub(crate) fn no_exchange(name: &str) -> Refusal {
    refusal(404, format!("there is no exchange \"{name}\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::Properties;

    fn route<'a>(exchanges: &'a Exchanges, exchange: &'a str, key: &'a str) -> Vec<&'a str> {
        exchanges.route(exchange, std::iter::once(key), Headers::default())
    }

    fn headers_match(wanted: &FieldTable, headers: Option<&FieldTable>) -> bool {
        let entries = headers.into_iter().flatten().map(|(key, it)| (key.as_str(), it.clone()));
        let encoded = Properties::default().encode_with_headers(&[], &entries.collect::<Vec<_>>());
        super::headers_match(wanted, Properties::parse(&encoded).unwrap().headers())
    }

    fn record(kind: &str, auto_delete: bool) -> ExchangeRecord {
        ExchangeRecord::new(kind, (true, auto_delete, false), &FieldTable::default()).unwrap()
    }

    fn binding(source: &str, key: &str, to: &str) -> Binding {
        let destination = match to.strip_prefix("x:") {
            Some(exchange) => Destination::Exchange(exchange.to_owned()),
            None => Destination::Queue(to.to_owned()),
        };
        let (source, routing_key) = (source.to_owned(), key.to_owned());
        Binding { source, destination, routing_key, arguments: FieldTable::default() }
    }

    fn exchanges(bindings: &[(&str, &str, &str)]) -> Exchanges {
        let mut exchanges = Exchanges::default();
        exchanges.insert("once", record("fanout", true));
        for (source, key, to) in bindings {
            assert!(exchanges.bind(&binding(source, key, to)).unwrap());
        }
        exchanges
    }

    #[test]
    fn each_type_finds_its_queues_and_each_queue_once() {
        let exchanges = exchanges(&[
            ("amq.direct", "a", "one"),
            ("amq.direct", "b", "two"),
            ("amq.fanout", "", "two"),
            ("amq.fanout", "x", "two"),
            ("amq.topic", "a.*", "three"),
            ("amq.topic", "#", "x:amq.direct"),
        ]);
        assert_eq!(route(&exchanges, "amq.direct", "a"), ["one"]);
        assert_eq!(route(&exchanges, "amq.fanout", "whatever"), ["two"]);
        assert_eq!(route(&exchanges, "amq.topic", "a.b"), ["three"]);
        assert_eq!(route(&exchanges, "amq.topic", "b"), ["two"]);
        assert_eq!(route(&exchanges, "", "queue"), ["queue"]);
    }

    #[test]
    fn circles_end_and_alternates_get_the_rest() {
        let mut exchanges =
            exchanges(&[("amq.fanout", "", "x:once"), ("once", "", "x:amq.fanout")]);
        assert!(route(&exchanges, "once", "").is_empty());
        let alternate =
            ExchangeRecord { alternate: Some("rest".into()), ..record("direct", false) };
        exchanges.insert("first", alternate);
        exchanges.insert("rest", record("fanout", false));
        exchanges.bind(&binding("rest", "", "left")).unwrap();
        exchanges.bind(&binding("first", "a", "taken")).unwrap();
        assert_eq!(route(&exchanges, "first", "a"), ["taken"]);
        assert_eq!(route(&exchanges, "first", "b"), ["left"]);
    }

    #[test]
    fn headers_match_all_or_any() {
        let table = |entries: &[(&str, AMQPValue)]| {
            let mut table = FieldTable::default();
            for (name, value) in entries {
                table.insert((*name).into(), value.clone());
            }
            table
        };
        let (one, two) = (AMQPValue::LongInt(1), AMQPValue::LongInt(2));
        let all = table(&[("a", one.clone()), ("b", AMQPValue::Void)]);
        assert!(headers_match(&all, Some(&table(&[("a", one.clone()), ("b", two.clone())]))));
        assert!(!headers_match(&all, Some(&table(&[("a", one.clone())]))));
        assert!(!headers_match(&all, None));
        let any = AMQPValue::LongString("any".into());
        let any = table(&[("a", one.clone()), ("b", two.clone()), ("x-match", any)]);
        assert!(headers_match(&any, Some(&table(&[("a", two.clone()), ("b", two)]))));
        assert!(!headers_match(&any, Some(&table(&[("x-match", one)]))));
    }

    #[test]
    fn an_exchange_that_deletes_itself_ends_with_its_last_binding() {
        let mut exchanges = exchanges(&[
            ("once", "", "one"),
            ("once", "", "two"),
            ("amq.topic", "#", "x:once"),
            ("amq.topic", "#", "one"),
        ]);
        let gone = exchanges.unbind(&binding("once", "", "two"));
        assert_eq!((gone.exchanges.len(), gone.bindings.len()), (0, 1));
        let gone = exchanges.unbind_all(&Destination::Queue("one".to_owned()));
        assert_eq!((gone.exchanges, gone.bindings.len()), (vec!["once".to_owned()], 3));
        assert_eq!(route(&exchanges, "amq.topic", "a"), Vec::<&str>::new());
    }
}
