//! The broker while it leads: exchanges and queues in memory, what waits to be written, and
//! who has which job.
//!
//! It decides and does no I/O itself: what it wants to be written gathers in a [`Batch`],
//! what it wants to be read in `reads`. `serve.rs` carries both out and tells what came of
//! them. A job is delivered, and a message confirmed, only when the write that has it is
//! settled.

mod declare;
mod deliver;
mod marks;
mod memory;
mod ordering;
mod peek;
mod publish;
mod sessions;
mod settle;
mod settled;
mod timers;
mod topology;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

use crate::arguments::QueueOptions;
use crate::exchange::Exchanges;
use crate::job::{Job, LAST_STORED_QUEUE};
use crate::link::{Answer, FromBroker, Refusal};
use crate::marks::DeliveryMarks;
use crate::queue::Queue;
use crate::session::{Session, SessionId};
use crate::store::{CHUNK, Loaded, Op};
use crate::window::Fill;
pub(crate) use settle::Dying;
use timers::Timers;

/// Sessions are waited for so long by a new leader.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long acknowledgements wait for another write, whose commit they then share.
const ACK_DELAY: Duration = Duration::from_millis(100);
/// This many are written at once, well before a session's log is full.
const MAX_DELAYED_ACKS: usize = crate::link::UNCONFIRMED / 2;

pub(crate) struct Leader {
    epoch: u64,
    /// The cluster's current format.
    format: Arc<AtomicU32>,
    /// When it began to lead, in milliseconds since 1970.
    pub since: i64,
    exchanges: Exchanges,
    pub queues: HashMap<u32, Queue>,
    names: HashMap<String, u32>,
    /// Numbers of queues whose jobs are being deleted.
    deleted: BTreeSet<u32>,
    /// The number of the next queue in memory.
    next_queue: u32,
    /// Where the search for a free number among the narrow stored queues continues.
    next_narrow_queue: u32,
    pub sessions: HashMap<SessionId, Session>,
    /// Sessions with deferred requests.
    deferring: BTreeSet<SessionId>,
    pub batch: Batch,
    /// The number of `batch`, counted from 1, and of the last durable one.
    batch_number: u64,
    settled_batch: u64,
    /// The last batch that changes an exchange, a queue or a binding.
    topology_batch: u64,
    /// What shall be read.
    pub reads: VecDeque<Read>,
    /// How many dead letters have been queued for reading, and how many have been read.
    dying_queued: u64,
    dying_read: u64,
    /// Queues where something has changed that may make a delivery possible.
    awake: BTreeSet<u32>,
    timers: Timers,
    /// Jobs of queues in memory, by the time at which they come into them.
    delayed: BTreeMap<(i64, i64), (u32, SharedJob)>,
    /// Whether such jobs are in the store.
    has_later: bool,
    /// The next job's number, and up to where they are taken.
    sequence: u64,
    pub reserved: u64,
    /// Jobs from before are not delivered until then.
    patience: Instant,
    turns: u64,
    /// Bytes of jobs that are in memory alone.
    pub in_memory: usize,
    /// See [`FromBroker::Lineage`].
    lineage: Option<u64>,
    /// Why publishing waits, if it does, and whether it is refused meanwhile.
    pub blocked: Option<(String, bool)>,
}

/// What shall be written in one transaction, and who waits for it.
#[derive(Default)]
pub(crate) struct Batch {
    pub ops: Vec<Op>,
    /// Bytes of messages in it.
    pub bytes: usize,
    pub confirms: Vec<(SessionId, u64)>,
    /// The last settlement of each session that is in it.
    pub settled: BTreeMap<SessionId, u64>,
    pub answers: Vec<(SessionId, u32, Answer)>,
    /// Queues whose delivery marks have changed.
    marked: Vec<u32>,
    /// How many of `ops` delete a job that a client has acknowledged, and when the first did.
    acks: usize,
    first_ack: Option<Instant>,
    /// Whether a session may be waiting until its acknowledgements are durable.
    is_awaited: bool,
}

/// Something to be read in the store.
#[derive(Clone, Debug)]
pub(crate) enum Read {
    /// The next jobs of a queue.
    Fill { queue: u32, fill: Fill, most: usize },
    /// Jobs that become dead letters.
    Dying(Vec<Dying>),
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
            && self.confirms.is_empty()
            && self.settled.is_empty()
            && self.answers.is_empty()
            && self.marked.is_empty()
    }
}

impl Leader {
    /// Begins with what is in the store.
    pub fn new(epoch: u64, loaded: Loaded, format: Arc<AtomicU32>) -> Self {
        let begins = Instant::now();
        let mut leader = Self {
            epoch,
            format,
            since: now(),
            exchanges: Exchanges::default(),
            queues: HashMap::new(),
            names: HashMap::new(),
            deleted: BTreeSet::new(),
            next_queue: LAST_STORED_QUEUE + 1,
            next_narrow_queue: 0,
            sessions: HashMap::new(),
            batch: Batch::default(),
            deferring: BTreeSet::new(),
            batch_number: 1,
            settled_batch: 0,
            topology_batch: 0,
            reads: VecDeque::new(),
            dying_queued: 0,
            dying_read: 0,
            awake: BTreeSet::new(),
            timers: Timers::default(),
            delayed: BTreeMap::new(),
            has_later: loaded.next_due.is_some(),
            sequence: loaded.sequence,
            reserved: loaded.sequence + CHUNK,
            patience: begins + PATIENCE,
            turns: 0,
            in_memory: 0,
            lineage: None,
            blocked: None,
        };
        for (name, record) in loaded.exchanges {
            leader.exchanges.insert(&name, record);
        }
        for (number, record, counts, marks) in loaded.queues {
            if record.deleted {
                leader.clean(number);
                continue;
            }
            // It was accepted when it was declared; what a later version knows no more means
            // nothing then.
            let options = QueueOptions::parse(&record.arguments, true).unwrap_or_default();
            leader.names.insert(record.name.clone(), number);
            let mut queue = Queue::stored(number, record, options, counts);
            queue.marks = DeliveryMarks::inherit(marks, loaded.untracked_below, loaded.sequence);
            leader.queues.insert(number, queue);
            leader.awake.insert(number);
            leader.expires_unless_used(number);
        }
        for binding in loaded.bindings {
            // Its exchange was there when it was made.
            let _ = leader.exchanges.bind(&binding);
        }
        leader.next_due(loaded.next_due);
        if !loaded.memory.is_empty() {
            match rmp_serde::from_slice(&loaded.memory) {
                Ok(snapshot) => leader.inherit(snapshot),
                Err(error) => {
                    tracing::warn!(%error, "the non-durable queues were saved only in part")
                }
            }
        }
        leader
    }

    /// Until when the current batch may wait. Nobody is waiting for a batch that has only
    /// acknowledgements: AMQP does not confirm them, and sessions repeat them to a new leader.
    pub fn batch_delayed_until(&self) -> Option<Instant> {
        let batch = &self.batch;
        let may_wait = batch.ops.len() == batch.acks
            && batch.acks < MAX_DELAYED_ACKS
            && !batch.is_awaited
            && batch.confirms.is_empty()
            && batch.answers.is_empty()
            && batch.marked.is_empty()
            && self.deferring.is_empty();
        let until = batch.first_ack.filter(|_| may_wait)? + ACK_DELAY;
        (until > Instant::now()).then_some(until)
    }

    /// Closes the current batch for writing, and starts the next one.
    pub fn take_batch(&mut self) -> Batch {
        let mut batch = std::mem::take(&mut self.batch);
        for number in batch.marked.drain(..) {
            if let Some(queue) = self.queues.get(&number) {
                let marks = queue.marks.requested().clone();
                batch.ops.push(Op::PutMarks { queue: number, marks });
            }
        }
        self.batch_number += 1;
        batch
    }

    /// Tells a session something, if it is there.
    fn say(&mut self, session: SessionId, message: FromBroker) {
        if let Some(session) = self.sessions.get_mut(&session) {
            session.say(message);
        }
    }

    fn answer(&mut self, session: SessionId, call: u32, answer: Result<Answer, Refusal>) {
        self.say(session, FromBroker::Answer { call, answer });
    }

    /// A number for a job. Those of the store are taken in chunks.
    fn next_sequence(&mut self) -> u64 {
        self.take_sequences(1)
    }

    fn take_sequences(&mut self, count: u64) -> u64 {
        let first = self.sequence;
        self.sequence += count;
        if self.sequence > self.reserved {
            self.reserved = self.sequence + CHUNK;
            self.batch.ops.push(Op::Reserve { next: self.reserved });
        }
        first
    }

    /// Delivers what can be delivered after something has changed.
    pub fn deliver_awake(&mut self) {
        while let Some(queue) = self.awake.pop_first() {
            self.deliver_from(queue);
        }
    }
}

/// Milliseconds since 1970.
pub(crate) fn now() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

pub(crate) fn milliseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX / 4)
}

type SharedJob = Arc<Job>;
