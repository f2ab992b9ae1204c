//! Messages on their way into queues.

use std::sync::Arc;
use std::time::Duration;

use super::ordering::Deferred;
use super::{Leader, SharedJob, milliseconds, now};
use crate::arguments::Overflow;
use crate::dead_letter::Reason;
use crate::exchange::no_exchange;
use crate::job::{Job, place};
use crate::link::{FromBroker, MAX_BODY, Message, Publish, Refusal, ToBroker};
use crate::properties::{Headers, without_header};
use crate::publish_options::PublishOptions;
use crate::refusal;
use crate::session::SessionId;
use crate::store::{Counts, Op};

/// What AMQP says of a message that no queue wanted.
const NO_ROUTE: u16 = 312;

impl Leader {
    /// A session's message. It is answered once it is settled, or at once if nothing of it
    /// goes to the store.
    pub(super) fn publish(
        &mut self,
        session: SessionId,
        publish: Publish,
        has_waited: bool,
    ) -> Option<Deferred> {
        let options = match self.admit(&publish.message) {
            Ok(options) => options,
            Err(refusal) => {
                self.say(session, FromBroker::Refused { number: publish.number, refusal });
                return None;
            }
        };
        let queues = self.route(&publish.message, &options);
        let size = publish.message.body.len();
        if !has_waited && let Some(batch) = self.batch_that_may_free_space(&queues, size) {
            return Some(Deferred { request: ToBroker::Publish(publish), batch });
        }
        let Publish { number, mandatory, repeated, mut message } = publish;
        if queues.is_empty() && mandatory {
            let text = "NO_ROUTE".to_owned();
            self.say(session, FromBroker::Returned { number, code: NO_ROUTE, text });
        }
        if options.has_bcc {
            message.properties = without_header(&message.properties, "BCC");
        }
        let (full, queues): (Vec<u32>, Vec<u32>) =
            queues.into_iter().partition(|queue| self.refuses(*queue, size));
        let is_stored = queues.iter().any(|queue| self.is_durable(*queue));
        queues.iter().for_each(|queue| self.note_use(session, *queue));
        self.put(&message, &options, repeated, &queues);
        for queue in &full {
            let overflow = self.queues.get(queue).map(|queue| queue.options.overflow);
            if overflow == Some(Overflow::RejectPublishDlx) && !self.is_out_of_space() {
                self.dead_letter(*queue, &message, repeated, Reason::MaxLen);
            }
        }
        if is_stored && let Some(publisher) = self.sessions.get_mut(&session) {
            publisher.wrote_in = self.batch_number;
        }
        if is_stored && full.is_empty() {
            self.batch.confirms.push((session, number));
        } else {
            let accepted = full.is_empty();
            self.say(session, FromBroker::Confirmed { first: number, last: number, accepted });
        }
        None
    }

    /// A queue may be full only because its jobs are not durable yet, so that its consumers
    /// cannot take them. The publish then waits instead of being rejected.
    fn batch_that_may_free_space(&mut self, queues: &[u32], size: usize) -> Option<u64> {
        if !queues.iter().any(|queue| self.refuses(*queue, size)) {
            return None;
        }
        self.deliver_awake();
        let queues = queues.iter().filter_map(|queue| self.queues.get(queue));
        let draining = queues.filter(|queue| queue.refuses(size));
        draining.map(|queue| queue.changed_in).max().filter(|batch| *batch > self.settled_batch)
    }

    fn admit(&self, message: &Message) -> Result<PublishOptions, Refusal> {
        let Message { exchange, body, properties, .. } = message;
        if body.len() > MAX_BODY {
            let most = MAX_BODY >> 20;
            return Err(refusal(311, format!("the message exceeds {most} MiB")));
        }
        let record = match exchange.as_str() {
            "" => None,
            name => Some(self.exchanges.get(name).ok_or_else(|| no_exchange(name))?),
        };
        if record.is_some_and(|record| record.internal) {
            return Err(refusal(403, format!("the exchange \"{exchange}\" is internal")));
        }
        let mut options = PublishOptions::parse(properties)?;
        if record.is_some_and(|record| record.delayed) {
            options.delay = options.delay.or(options.delay_string);
        }
        Ok(options)
    }

    /// The numbers of the queues that a message reaches.
    pub(super) fn route(&self, message: &Message, options: &PublishOptions) -> Vec<u32> {
        let keys = std::iter::once(&message.routing_key).chain(&options.extra_keys);
        let headers = Headers(&options.headers);
        let names = self.exchanges.route(&message.exchange, keys.map(String::as_str), headers);
        names.into_iter().filter_map(|name| self.names.get(name).copied()).collect()
    }

    fn is_out_of_space(&self) -> bool {
        matches!(self.blocked, Some((_, true)))
    }

    fn is_durable(&self, queue: u32) -> bool {
        self.queues.get(&queue).is_some_and(|queue| queue.durable)
    }

    /// Whether a queue does not accept a message, for its own limit or because memory or
    /// disk are full.
    fn refuses(&self, queue: u32, size: usize) -> bool {
        self.is_out_of_space() || self.queues.get(&queue).is_some_and(|queue| queue.refuses(size))
    }

    /// Puts a message into queues, each at its own time and for its own time.
    pub(super) fn put(
        &mut self,
        message: &Message,
        options: &PublishOptions,
        repeated: bool,
        queues: &[u32],
    ) {
        let at = now();
        let delay = options.delay.map_or(0, milliseconds);
        let mut last: Option<SharedJob> = None;
        for number in queues {
            let Some(queue) = self.queues.get_mut(number) else { continue };
            let life = shorter(queue.options.ttl, options.ttl);
            let expires = life.map(|life| at + delay + milliseconds(life));
            let key = options.deduplication_key.clone().filter(|_| queue.options.drops_duplicates);
            let priority = options.priority.min(queue.options.max_priority);
            let same = last.take().filter(|job| job.expires == expires && job.key == key);
            let job = same.unwrap_or_else(|| {
                let message = message.clone();
                Arc::new(Job { message, at, expires, returns: 0, repeated, key })
            });
            last = Some(Arc::clone(&job));
            queue.published += 1;
            if queue.durable {
                self.store(*number, priority, delay, job);
            } else if delay > 0 {
                self.delay_in_memory(*number, priority, at + delay, job);
            } else {
                self.keep_in_memory(*number, priority, job);
            }
        }
    }

    fn store(&mut self, number: u32, priority: u8, delay: i64, job: SharedJob) {
        self.batch.bytes += job.size();
        let Some(queue) = self.queues.get_mut(&number) else { return };
        queue.changed_in = self.batch_number;
        if delay > 0 {
            let due = job.at + delay;
            return self.batch.ops.push(Op::Delay { queue: number, priority, due, job });
        }
        queue.incoming += 1;
        queue.incoming_bytes += job.sizes().body as u64;
        let place = place(number, priority, self.next_sequence());
        self.batch.ops.push(Op::Insert { place, job });
        self.mark_incoming(number, place);
    }

    /// A job becomes ready in a queue that is in no store.
    pub(super) fn keep_in_memory(&mut self, number: u32, priority: u8, job: SharedJob) {
        let sequence = self.next_sequence();
        let Some(queue) = self.queues.get_mut(&number) else { return };
        self.in_memory += job.size();
        queue.counts.add(Counts::one(job.sizes()));
        queue.add_ready(place(0, priority, sequence), job);
        self.awake.insert(number);
    }
}

fn shorter(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}
