//! How the queues are, for those who place workers and for people.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::InstanceId;

use crate::demand::due_ms;
use crate::leader::{Leader, now};
use crate::queue::Queue;

/// What a broker does.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BrokerStatus {
    /// Whether it leads; the rest is empty if not.
    pub leads: bool,
    /// When it began to, in milliseconds since 1970.
    pub since: i64,
    /// In the order of their names.
    pub queues: Vec<QueueFigures>,
    /// How many jobs each process holds that has said which it is.
    pub holders: BTreeMap<InstanceId, u64>,
    /// Why publishing waits, if it does.
    pub blocked: Option<String>,
}

/// How a queue is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueueFigures {
    pub name: String,
    /// Whether it outlives its leader.
    pub durable: bool,
    /// Jobs that wait for a consumer.
    pub ready: u64,
    /// Jobs that somebody holds.
    pub unacked: u64,
    /// Jobs that come into the queue later.
    pub delayed: u64,
    pub consumers: u64,
    /// When the first job that waits came, in milliseconds since 1970.
    pub oldest: Option<i64>,
    /// Jobs that came, and that were finished, since this leader began.
    pub published: u64,
    pub finished: u64,
    /// The part of `unacked` that is not due yet.
    pub scheduled: u64,
    /// Whether the first waiting job is not due yet.
    pub next_is_scheduled: bool,
    /// Whether it is exclusive or auto-delete.
    pub temporary: bool,
    /// The app's instances that consume it or have polled it.
    pub consumed_by: BTreeSet<InstanceId>,
}

impl QueueFigures {
    /// For how long the first job has waited, in milliseconds.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.oldest.map(|oldest| u64::try_from(now() - oldest).unwrap_or(0))
    }
}

impl Leader {
    /// How the queues are now.
    pub fn status(&self) -> BrokerStatus {
        let mut queues: Vec<_> = self.queues.values().map(|queue| figures(queue, self)).collect();
        queues.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let mut holders = BTreeMap::new();
        for session in self.sessions.values() {
            if let Some(instance) = session.instance {
                *holders.entry(instance).or_default() += session.hands.len() as u64;
            }
        }
        let blocked = self.blocked.as_ref().map(|(why, _)| why.clone());
        BrokerStatus { leads: true, since: self.since, queues, holders, blocked }
    }
}

fn figures(queue: &Queue, leader: &Leader) -> QueueFigures {
    let now = now();
    let next_due = queue.window.first().and_then(|(_, job)| due_ms(&job.message.properties));
    let consumers = queue.line.iter().filter_map(|(id, _)| leader.sessions.get(id)?.instance);
    QueueFigures {
        name: queue.name.clone(),
        durable: queue.durable,
        ready: queue.ready(),
        unacked: queue.unacked,
        delayed: queue.counts.later.max(0).cast_unsigned(),
        consumers: queue.consumers as u64,
        oldest: queue.window.first().map(|(_, job)| job.at),
        published: queue.published,
        finished: queue.finished,
        scheduled: queue.demand.scheduled(now).min(queue.unacked),
        next_is_scheduled: next_due.is_some_and(|due| due > now),
        temporary: queue.auto_delete || queue.owner.is_some(),
        consumed_by: consumers.chain(queue.demand.pollers.iter().copied()).collect(),
    }
}
