//! The state that a leader holds only in memory: non-durable queues and exchanges, their bindings
//! and their jobs. A planned stop saves it in the store, and a crash loses it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use amq_protocol::types::FieldTable;
use serde::{Deserialize, Serialize};

use super::Leader;
use crate::arguments::QueueOptions;
use crate::exchange::ExchangeRecord;
use crate::job::{Job, priority_of};
use crate::link::{Binding, FromBroker, JobId};
use crate::queue::Queue;
use crate::session::{Hand, Session, SessionId};
use crate::store::Counts;

/// Earlier leaders ignore a snapshot, and earlier sessions do not know lineages.
const FORMAT: u32 = 22;
/// How long a session's jobs and exclusive queues wait for it on the new leader.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    lineage: Option<u64>,
    exchanges: Vec<(String, ExchangeRecord)>,
    /// Durable ones too, which are bound again without effect.
    bindings: Vec<Binding>,
    queues: Vec<SavedQueue>,
    /// The due time, place and queue of each delayed job.
    delayed: Vec<(i64, i64, u32, Job)>,
    sessions: Vec<SavedSession>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedQueue {
    number: u32,
    name: String,
    auto_delete: bool,
    owner: Option<SessionId>,
    arguments: FieldTable,
    ready: Vec<(i64, Job)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedSession {
    id: SessionId,
    /// The queues that it consumes from.
    consumed: BTreeSet<u32>,
    /// Each job with its queue.
    unacked: Vec<(JobId, u32, Job)>,
}

impl Leader {
    /// Reports the lineage to a session when it first uses a queue whose loss it must notice.
    pub(super) fn note_use(&mut self, id: SessionId, number: u32) {
        let Some(queue) = self.queues.get(&number) else { return };
        let is_exempt = queue.durable || queue.auto_delete || queue.owner.is_some();
        if !is_exempt
            && self.format.load(Ordering::Relaxed) >= FORMAT
            && let Some(session) = self.sessions.get_mut(&id)
            && !std::mem::replace(&mut session.knows_lineage, true)
        {
            // No two terms share a sequence number.
            session.say(FromBroker::Lineage(*self.lineage.get_or_insert(self.sequence)));
        }
    }

    /// `None` if there is nothing to save.
    pub fn snapshot(&self) -> Option<Snapshot> {
        let queues = self.queues.iter().filter(|(_, queue)| !queue.durable);
        let queues = Vec::from_iter(queues.map(|(number, queue)| {
            let jobs = queue.window.iter().map(|job| Job::clone(job));
            SavedQueue {
                number: *number,
                name: queue.name.clone(),
                auto_delete: queue.auto_delete,
                owner: queue.owner,
                arguments: queue.arguments.clone(),
                ready: queue.window.places().zip(jobs).collect(),
            }
        }));
        let exchanges = self.exchanges.non_durable();
        let is_empty = queues.is_empty() && exchanges.is_empty() && self.lineage.is_none();
        if is_empty || self.format.load(Ordering::Relaxed) < FORMAT {
            return None;
        }
        let sessions = self.sessions.iter().map(|(id, session)| {
            let hands = session.hands.iter();
            let unacked = hands
                .filter_map(|(id, hand)| Some((*id, hand.queue, hand.job.as_deref()?.clone())));
            let consumed = session.consumers.values().map(|consumer| consumer.queue);
            let consumed = consumed.chain(session.left.iter().copied()).collect();
            SavedSession { id: *id, consumed, unacked: unacked.collect() }
        });
        let delayed = self.delayed.iter();
        let delayed = delayed.map(|(at, (queue, job))| (at.0, at.1, *queue, Job::clone(job)));
        Some(Snapshot {
            lineage: self.lineage,
            exchanges,
            bindings: self.exchanges.bindings(),
            queues,
            delayed: delayed.collect(),
            sessions: sessions.collect(),
        })
    }

    /// Adds a predecessor's snapshot to the durable state. Its sessions begin as absent.
    pub(super) fn inherit(&mut self, snapshot: Snapshot) {
        self.lineage = snapshot.lineage;
        for (name, record) in snapshot.exchanges {
            self.exchanges.insert(&name, record);
        }
        for binding in &snapshot.bindings {
            let _ = self.exchanges.bind(binding);
        }
        for SavedQueue { number, name, auto_delete, owner, arguments, ready } in snapshot.queues {
            let options = QueueOptions::parse(&arguments, false).unwrap_or_default();
            self.names.insert(name.clone(), number);
            let mut queue = Queue::in_memory(name, (auto_delete, owner), arguments, options);
            for (place, job) in ready {
                self.in_memory += job.size();
                queue.counts.add(Counts::one(job.sizes()));
                queue.window.add(place, Arc::new(job));
            }
            self.queues.insert(number, queue);
            self.next_queue = self.next_queue.max(number);
            self.awake.insert(number);
            self.expires_unless_used(number);
        }
        for (due, place, queue, job) in snapshot.delayed {
            // The number of a deleted queue may be assigned again.
            if self.queues.contains_key(&queue) {
                self.delay_in_memory(queue, priority_of(place), due, Arc::new(job));
            }
        }
        for SavedSession { id, consumed, unacked } in snapshot.sessions {
            let mut session = Session { left: consumed, ..Session::default() };
            for (job_id, number, job) in unacked {
                let Some(queue) = self.queues.get_mut(&number) else { continue };
                self.in_memory += job.size();
                queue.counts.add(Counts::one(job.sizes()));
                queue.take(job_id.place, job.sizes().body);
                queue.unacked += 1;
                let (returns, size, job) = (job.returns, Some(job.sizes()), Some(Arc::new(job)));
                let hand =
                    Hand { queue: number, consumer: None, channel: None, returns, size, job };
                session.hold(job_id, hand);
            }
            self.sessions.insert(id, session);
            self.look_for(id, 0, RECONNECT_TIMEOUT);
        }
    }
}
