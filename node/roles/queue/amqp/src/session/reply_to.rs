//! RabbitMQ's direct reply-to.
//!
//! A consumer of the pseudo-queue gets a private, non-durable queue with a random name. The
//! session substitutes that name in the `reply_to` property of the channel's requests. The broker
//! treats it as any auto-delete queue, so it is restored after a failover.

use amq_protocol::types::{AMQPValue, FieldTable};
use bytes::Bytes;
use rung_queue::link::Question;
use rung_queue::properties::{Field, Properties};

use super::Session;
use super::log::{Asker, ChannelKey};
use super::methods::unique;
use crate::wire::{PRECONDITION_FAILED, Refusal};

pub const PSEUDO_QUEUE: &str = "amq.rabbitmq.reply-to";
/// The prefix of the private queues.
pub const REPLY_PREFIX: &str = "amq.rabbitmq.reply-to.";
/// Removes a private queue whose session was lost before its consumer started.
const UNUSED_MS: i32 = 60_000;

impl Session {
    fn reply_queue(&self, key: ChannelKey) -> Option<&str> {
        let of_channel = self.consumers.values().filter(|consumer| consumer.channel == key);
        of_channel.map(|it| it.queue.as_str()).find(|queue| queue.starts_with(REPLY_PREFIX))
    }

    /// Declares the private queue for a consumer of the pseudo-queue, and returns its name.
    pub(super) fn declare_reply_queue(
        &mut self,
        key: ChannelKey,
        no_ack: bool,
    ) -> Result<String, Refusal> {
        if self.reply_queue(key).is_some() {
            let why = "reply consumer already set; a channel can have only one";
            return Err(Refusal::new(PRECONDITION_FAILED, why));
        }
        if !no_ack {
            let why = "reply consumer cannot acknowledge; consume with no_ack";
            return Err(Refusal::new(PRECONDITION_FAILED, why));
        }
        let name = unique(REPLY_PREFIX);
        let mut arguments = FieldTable::default();
        arguments.insert("x-expires".into(), AMQPValue::LongInt(UNUSED_MS));
        let declaration = Question::DeclareQueue {
            name: name.clone(),
            passive: false,
            durable: false,
            // Responders declare it to check that the requester is still there.
            exclusive: false,
            auto_delete: true,
            arguments,
        };
        self.log.ask(declaration, Asker::Session);
        Ok(name)
    }

    /// Replaces the pseudo-queue in a message's `reply_to` with the channel's private queue.
    pub(super) fn resolve_reply_to(
        &self,
        key: ChannelKey,
        encoded: Bytes,
    ) -> Result<Bytes, Refusal> {
        let parsed = Field::ReplyTo.is_in(&encoded).then(|| Properties::parse(&encoded)).flatten();
        let is_direct = |it: &Properties| it.get(Field::ReplyTo) == Some(PSEUDO_QUEUE.as_bytes());
        let Some(properties) = parsed.filter(is_direct) else { return Ok(encoded) };
        let queue = self.reply_queue(key).ok_or_else(|| {
            let why = format!("fast reply consumer does not exist; consume {PSEUDO_QUEUE} first");
            Refusal::new(PRECONDITION_FAILED, why)
        })?;
        Ok(properties.with(Field::ReplyTo, Some(queue.as_bytes())).encode())
    }
}
