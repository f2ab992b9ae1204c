//! What a leader knows of one queue.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use amq_protocol::types::FieldTable;

use crate::arguments::{Overflow, QueueOptions};
use crate::demand::Demand;
use crate::job::{Job, places, sequence_of};
use crate::marks::DeliveryMarks;
use crate::session::SessionId;
use crate::store::{Counts, QueueRecord};
use crate::window::{Fill, Window};

/// What the window of a queue may take, in pieces as [`Job::cost`] says, with consumers and
/// without.
const WINDOW: usize = 1_000;
const IDLE_WINDOW: usize = 16;

#[derive(Debug)]
pub(crate) struct Queue {
    pub name: String,
    /// Its jobs are in the store. Otherwise they are in the window alone, and in hands.
    pub durable: bool,
    pub auto_delete: bool,
    pub owner: Option<SessionId>,
    pub options: QueueOptions,
    pub arguments: FieldTable,
    pub window: Window<Arc<Job>>,
    /// What is settled, ready or not.
    pub counts: Counts,
    /// Jobs on their way into the queue.
    pub incoming: u64,
    /// Their body sizes.
    pub incoming_bytes: u64,
    /// Requeued jobs that are ready again when their batch is durable.
    pub returning: u64,
    /// The last batch that changes which jobs are ready.
    pub changed_in: u64,
    /// Jobs from this sequence number on have not been offered to a consumer yet. They get that
    /// chance even if their TTL has passed, as with a TTL of zero.
    pub unoffered_from: Option<u64>,
    /// The next single active consumer waits until then for its predecessor's requeues.
    pub handover_until: Option<Instant>,
    pub marks: DeliveryMarks,
    /// The body sizes of jobs that are there and not ready: in somebody's hands, or soon deleted.
    taken: HashMap<i64, usize>,
    taken_bytes: usize,
    /// How many are in hands.
    pub unacked: u64,
    pub demand: Demand,
    pub consumers: usize,
    /// One of them has the queue for itself.
    pub is_consumed_alone: bool,
    /// All of them, in the order in which they came.
    pub line: VecDeque<(SessionId, u32)>,
    /// Consumers that may take a job, in the order in which they do.
    pub takers: BTreeSet<Taker>,
    /// Who has asked for one job.
    pub gets: VecDeque<Get>,
    /// Purges that are under way. Nothing is read meanwhile.
    pub purges: VecDeque<Purge>,
    /// When somebody last used it.
    pub used: Instant,
    /// Jobs that came and that were finished since this leader began.
    pub published: u64,
    pub finished: u64,
}

/// Higher priority first, then who has waited longest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Taker {
    pub priority: Reverse<i64>,
    pub turn: u64,
    pub session: SessionId,
    pub consumer: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Get {
    pub session: SessionId,
    pub call: u32,
    pub no_ack: bool,
}

/// All jobs that wait are deleted, some of them in each transaction.
#[derive(Clone, Debug)]
pub(crate) struct Purge {
    pub session: SessionId,
    pub call: u32,
    /// Jobs that do not wait, and the number that those which do are below.
    pub taken: Arc<HashSet<i64>>,
    pub before: u64,
    pub removed: u64,
}

fn cost(job: &Arc<Job>) -> usize {
    job.cost()
}

impl Queue {
    fn new(name: String, arguments: FieldTable, options: QueueOptions) -> Self {
        Self {
            name,
            durable: false,
            auto_delete: false,
            owner: None,
            options,
            arguments,
            window: Window::empty(usize::MAX, cost),
            counts: Counts::default(),
            incoming: 0,
            incoming_bytes: 0,
            returning: 0,
            changed_in: 0,
            unoffered_from: None,
            handover_until: None,
            marks: DeliveryMarks::default(),
            taken: HashMap::new(),
            taken_bytes: 0,
            unacked: 0,
            demand: Demand::default(),
            consumers: 0,
            is_consumed_alone: false,
            line: VecDeque::new(),
            takers: BTreeSet::new(),
            gets: VecDeque::new(),
            purges: VecDeque::new(),
            used: Instant::now(),
            published: 0,
            finished: 0,
        }
    }

    /// One that is lost if this leader crashes.
    pub fn in_memory(
        name: String,
        (auto_delete, owner): (bool, Option<SessionId>),
        arguments: FieldTable,
        options: QueueOptions,
    ) -> Self {
        Self { auto_delete, owner, ..Self::new(name, arguments, options) }
    }

    /// One that is in the store.
    pub fn stored(number: u32, record: QueueRecord, options: QueueOptions, counts: Counts) -> Self {
        let QueueRecord { name, auto_delete, arguments, .. } = record;
        let window = if counts.jobs == 0 {
            Window::empty(IDLE_WINDOW, cost)
        } else {
            Window::unread(places(number).0, IDLE_WINDOW, cost)
        };
        let queue = Self::new(name, arguments, options);
        Self { durable: true, auto_delete, window, counts, ..queue }
    }

    /// How many jobs wait.
    pub fn ready(&self) -> u64 {
        let taken = self.taken.len() as u64;
        self.counts.jobs.max(0).cast_unsigned().saturating_sub(taken)
    }

    /// Ready jobs, including those whose publish or requeue is not durable yet.
    pub fn ready_soon(&self) -> u64 {
        self.ready() + self.incoming + self.returning
    }

    /// Adds a job that is ready for the first time or has been requeued.
    pub fn add_ready(&mut self, place: i64, job: Arc<Job>) {
        if job.returns == 0 {
            self.unoffered_from.get_or_insert(sequence_of(place));
        }
        self.window.add(place, job);
    }

    fn ready_bytes(&self) -> u64 {
        self.counts.bodies.max(0).cast_unsigned().saturating_sub(self.taken_bytes as u64)
    }

    /// The job at a place is not ready, whether or not it is there.
    pub fn take(&mut self, place: i64, size: usize) {
        let former = self.taken.insert(place, size);
        self.taken_bytes = self.taken_bytes + size - former.unwrap_or(0);
    }

    /// It is ready again, or gone.
    pub fn release(&mut self, place: i64) {
        self.demand.released(place);
        self.taken_bytes -= self.taken.remove(&place).unwrap_or(0);
    }

    pub fn is_taken(&self, place: i64) -> bool {
        self.taken.contains_key(&place)
    }

    pub fn all_taken(&self) -> HashSet<i64> {
        self.taken.keys().copied().collect()
    }

    /// What was read of its jobs, some of which may be in somebody's hands.
    pub fn filled(&mut self, fill: Fill, jobs: Vec<(i64, Arc<Job>)>, are_all: bool) {
        // The size of a job that an earlier leader delivered is unknown until it is read.
        for (place, job) in &jobs {
            if self.is_taken(*place) {
                self.take(*place, job.sizes().body);
            }
        }
        let taken = |place| self.taken.contains_key(&place);
        self.window.filled(fill, jobs, are_all, taken);
    }

    /// Whether it has more than its arguments allow, so that its head must go.
    pub fn is_too_long(&self) -> bool {
        self.options.overflow == Overflow::DropHead
            && self.is_beyond(self.ready(), self.ready_bytes())
    }

    /// Whether a message of that size is not accepted.
    pub fn refuses(&self, size: usize) -> bool {
        let bytes = self.ready_bytes() + self.incoming_bytes + size as u64;
        self.options.overflow != Overflow::DropHead && self.is_beyond(self.ready_soon() + 1, bytes)
    }

    fn is_beyond(&self, jobs: u64, bytes: u64) -> bool {
        self.options.max_length.is_some_and(|most| jobs > most)
            || self.options.max_bytes.is_some_and(|most| bytes > most)
    }

    /// Somebody begins or ends to consume.
    pub fn set_consumers(&mut self, consumers: usize) {
        self.consumers = consumers;
        self.used = Instant::now();
        if self.durable {
            self.window.set_most(if consumers == 0 { IDLE_WINDOW } else { WINDOW });
        }
    }
}
