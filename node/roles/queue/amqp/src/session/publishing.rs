//! Messages of the client, until it is told what became of them.

use std::time::Instant;

use amq_protocol::protocol::{AMQPClass, basic};
use rung_proto::trace::{self, TraceId};
use rung_queue::link::{self, MAX_PROPERTIES};
use rung_queue::properties::{Field, Properties, without_header};

use super::log::{ChannelKey, Publishing};
use super::{Again, Session};
use crate::users::Identity;
use crate::wire::{self, PRECONDITION_FAILED, Refusal, short};

/// `basic.publish`, which answers to messages name.
pub(super) const PUBLISH: (u16, u16) = (60, 40);

fn to_publish(refusal: Refusal) -> Refusal {
    Refusal { class: PUBLISH.0, method: PUBLISH.1, ..refusal }
}

/// The trace of a job. Most have no headers, and are not read for it.
pub(super) fn traced(properties: &[u8]) -> Option<TraceId> {
    let has_headers = properties.first().is_some_and(|flags| flags & 0x20 != 0);
    has_headers.then(|| TraceId::of_job(properties)).flatten()
}

/// Tells of something that takes no time.
pub(super) fn tell(trace: TraceId, what: std::fmt::Arguments<'_>) {
    tracing::info!(target: trace::TARGET, role = "queue", %trace, took_us = 0_u64, "{what}");
}

impl Session {
    /// A part of a message has come, and with it perhaps the whole.
    pub(super) fn received(
        &mut self,
        number: u16,
        message: Result<Option<wire::Message>, Refusal>,
    ) -> Result<(), Refusal> {
        let Some(key) = self.channels.get(&number).map(|channel| channel.key) else {
            return Ok(());
        };
        let published = match message {
            Ok(None) => return Ok(()),
            Ok(Some(message)) => self.publish(key, message),
            Err(refusal) => Err(refusal),
        };
        published.or_else(|refusal| self.refuse(key, to_publish(refusal)))
    }

    fn publish(&mut self, key: ChannelKey, message: wire::Message) -> Result<(), Refusal> {
        let wire::Message { publish, properties, body } = message;
        self.check_user(&properties)?;
        let properties = self.resolve_reply_to(key, properties)?;
        if properties.len() > MAX_PROPERTIES {
            let why = format!("the properties are longer than {MAX_PROPERTIES} bytes");
            return Err(Refusal::new(PRECONDITION_FAILED, why));
        }
        let Some(channel) = self.channel(key) else {
            return Ok(());
        };
        let tag = channel.confirms.as_mut().map(|confirms| confirms.next());
        let is_transactional = channel.transactions.is_some();
        let message = link::Message {
            exchange: publish.exchange.into(),
            routing_key: publish.routing_key.into(),
            properties,
            body,
        };
        if let Some(trace) = traced(&message.properties) {
            let to = [&*message.exchange, &*message.routing_key].join(" ");
            tell(trace, format_args!("received a job for {}", to.trim()));
        }
        let mandatory = publish.mandatory;
        let publishing = Publishing { channel: key, tag, mandatory, repeated: false, message };
        if is_transactional {
            self.publish_in_transaction(publishing)?;
        } else {
            self.log.publish(publishing);
        }
        self.has_published = true;
        self.tell_blocked();
        Ok(())
    }

    /// A message may say who sent it, and then must not lie.
    fn check_user(&self, properties: &[u8]) -> Result<(), Refusal> {
        if !Field::UserId.is_in(properties) {
            return Ok(());
        }
        let user = Properties::parse(properties).and_then(|parsed| parsed.get(Field::UserId));
        match user.map(String::from_utf8_lossy) {
            Some(user) if Identity::parse(&user).app != self.setup.app => {
                let why =
                    format!("user_id is {user}, but the authenticated user is {}", self.setup.app);
                Err(Refusal::new(PRECONDITION_FAILED, why))
            }
            _ => Ok(()),
        }
    }

    /// Tells the client of messages that a quorum has, or that were not accepted.
    pub(super) fn confirmed(&mut self, first: u64, last: u64, accepted: bool) {
        let confirmed = self.log.confirmed(first, last);
        for commit in self.commits.iter_mut().filter(|_| !accepted) {
            commit.has_failed |= confirmed.iter().any(|it| it.channel == commit.channel);
        }
        let mut tags: Vec<(ChannelKey, u64)> = confirmed
            .into_iter()
            .filter_map(|publishing| Some((publishing.channel, publishing.tag?)))
            .collect();
        tags.sort_by_key(|(key, tag)| (key.serial, *tag));
        for group in tags.chunk_by(|(one, _), (other, _)| one == other) {
            let key = group[0].0;
            let tags: Vec<u64> = group.iter().map(|(_, tag)| *tag).collect();
            let confirms = self.channel(key).and_then(|channel| channel.confirms.as_mut());
            let told = confirms.map(|confirms| confirms.tell(&tags, accepted)).unwrap_or_default();
            for method in told {
                self.output.method(key.number, AMQPClass::Basic(method));
            }
        }
    }

    /// Gives a message back that was `mandatory` and that no queue wanted.
    pub(super) fn returned(&mut self, number: u64, code: u16, text: &str) {
        let Some(publishing) = self.log.publishing(number) else {
            return;
        };
        let (key, message) = (publishing.channel, publishing.message.clone());
        if self.channel(key).is_none() {
            return;
        }
        let method = basic::AMQPMethod::Return(basic::Return {
            reply_code: code,
            reply_text: short(text),
            exchange: short(&message.exchange),
            routing_key: short(&message.routing_key),
        });
        let max = self.setup.agreed.frame_max;
        let properties = without_header(&message.properties, "BCC");
        self.output.content(key.number, method, &properties, &message.body, max);
    }

    /// A message ends its channel, unless its exchange may yet come back.
    pub(super) fn refused(
        &mut self,
        number: u64,
        refusal: &link::Refusal,
        now: Instant,
    ) -> Result<(), Refusal> {
        let Some(publishing) = self.log.take_publish(number) else {
            return Ok(());
        };
        let key = publishing.channel;
        match self.may_return(refusal.code, now, Again::Publish(Box::new(publishing))) {
            Ok(()) => Ok(()),
            Err(_) => self.refuse(key, to_publish(Refusal::from_broker(refusal))),
        }
    }
}
