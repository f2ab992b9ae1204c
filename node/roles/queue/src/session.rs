//! What a leader knows of one client's session.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use rung_proto::InstanceId;

use crate::job::{Job, Sizes};
use crate::link::{FromBroker, JobId, ToBroker};
use crate::outbox::Outbox;

/// Drawn by the session.
pub(crate) type SessionId = u128;

#[derive(Debug, Default)]
pub(crate) struct Session {
    pub instance: Option<InstanceId>,
    /// Nothing while it is waited for, after its link broke.
    pub outbox: Option<Outbox>,
    pub consumers: HashMap<u32, Consumer>,
    /// Channels whose consumers have a limit together, and what they hold.
    pub channels: HashMap<u16, Channel>,
    /// The jobs that the client holds.
    pub hands: HashMap<JobId, Hand>,
    /// Queues that it consumed from over earlier links.
    pub left: BTreeSet<u32>,
    /// Whether it takes jobs.
    pub delivers: bool,
    /// Requests that wait, in order, and the batch that the first one waits for.
    pub deferred: VecDeque<ToBroker>,
    pub barrier: u64,
    /// The last batch with a publish or requeue of this session.
    pub wrote_in: u64,
    /// The leader's count of dead letters after this session's last rejection.
    pub dying_until: u64,
    /// Queues with a pending requeue of this session, and its batch. The session gets no job from
    /// them until then, so later jobs do not overtake the requeued one.
    pub requeuing: HashMap<u32, u64>,
    /// Whether [`FromBroker::Lineage`] was sent on its link.
    pub knows_lineage: bool,
}

#[derive(Debug)]
pub(crate) struct Consumer {
    pub queue: u32,
    pub channel: u16,
    pub no_ack: bool,
    pub priority: i64,
    pub prefetch: usize,
    pub held: usize,
    /// Its place among those of the queue that take jobs, if it is one of them.
    pub turn: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Channel {
    /// Zero for no limit.
    pub most: usize,
    pub held: usize,
}

/// A job in the hands of a client.
#[derive(Clone, Debug)]
pub(crate) struct Hand {
    pub queue: u32,
    pub consumer: Option<u32>,
    /// The channel whose prefetch limit the job counts toward, even after its consumer is cancelled.
    pub channel: Option<u16>,
    pub returns: u32,
    /// Unknown if another leader delivered it.
    pub size: Option<Sizes>,
    /// What is in no store is kept here.
    pub job: Option<Arc<Job>>,
}

impl Session {
    /// Tells it something, if it is there.
    pub fn say(&mut self, message: FromBroker) {
        if let Some(outbox) = &mut self.outbox {
            outbox.send(message);
        }
    }

    /// How many more jobs the prefetch limits allow for a consumer.
    pub fn credit(&self, consumer: u32) -> usize {
        let Some(it) = self.consumers.get(&consumer) else { return 0 };
        if !self.delivers || self.requeuing.contains_key(&it.queue) {
            return 0;
        }
        if it.no_ack {
            return usize::MAX;
        }
        let channel = self.channels.get(&it.channel).filter(|channel| channel.most > 0);
        let shared = channel.map_or(usize::MAX, |it| it.most.saturating_sub(it.held));
        it.prefetch.saturating_sub(it.held).min(shared)
    }

    /// Whether a consumer takes a further job now.
    pub fn takes(&mut self, consumer: u32) -> bool {
        self.credit(consumer) > 0 && self.outbox.as_mut().is_some_and(Outbox::takes_job)
    }

    /// A job comes into its hands.
    pub fn hold(&mut self, job: JobId, mut hand: Hand) {
        let consumer = hand.consumer.and_then(|consumer| self.consumers.get(&consumer));
        hand.channel = consumer.map(|consumer| consumer.channel);
        self.count(&hand, 1);
        self.hands.insert(job, hand);
    }

    /// It holds the job no longer, if it did.
    pub fn let_go(&mut self, job: JobId) -> Option<Hand> {
        let hand = self.hands.remove(&job)?;
        self.count(&hand, -1);
        Some(hand)
    }

    fn count(&mut self, hand: &Hand, change: isize) {
        if let Some(consumer) = hand.consumer.and_then(|it| self.consumers.get_mut(&it)) {
            consumer.held = consumer.held.saturating_add_signed(change);
        }
        if let Some(channel) = hand.channel {
            let channel = self.channels.entry(channel).or_default();
            channel.held = channel.held.saturating_add_signed(change);
        }
    }

    /// Begins a consumer, which may hold jobs from before.
    pub fn consume(&mut self, number: u32, mut consumer: Consumer) {
        for hand in self.hands.values_mut().filter(|hand| hand.consumer == Some(number)) {
            hand.channel = Some(consumer.channel);
            consumer.held += 1;
        }
        self.channels.entry(consumer.channel).or_default().held += consumer.held;
        self.consumers.insert(number, consumer);
    }
}
