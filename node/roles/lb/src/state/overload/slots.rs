//! The slots of an instance, and their transfer to queued requests.
//!
//! While no request is queued, taking and freeing a slot costs a few atomic operations and no lock.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Instant;

use parking_lot::Mutex;
use rung_budget::{Budget, Permit, Tenant};
use rung_proto::InstanceId;
use tokio::sync::oneshot;

use super::admission::{Admission, Applicant, Grant};
use super::fair_queue::Ticket;
use super::limiter::{INITIAL_LIMIT, Limiter};
use crate::state::instance::Instance;
use crate::state::snapshot::App;

/// The requests per second up to which a congested instance gets a new connection for each.
const MAX_CONNECTION_RATE: u64 = 500;
/// Of the quick responses, the window sees one in each such interval, so that threads rarely meet.
const SAMPLE_INTERVAL_MS: u64 = 10;
/// The queue's clock starts here, so that time zero is long ago.
const ORIGIN_MS: u64 = 3_600_000;

/// The requests of this load balancer that wait for a response head from one instance.
pub(crate) struct Slots {
    pub(crate) queue: Arc<RequestQueue>,
    pub(crate) used: AtomicUsize,
    /// Counters of the requests that have reached the instance, and of those that have ended.
    pub(crate) sent: AtomicUsize,
    pub(crate) finished: AtomicUsize,
    /// The highest value of `sent` among the requests that got a response.
    pub(crate) answered: AtomicUsize,
    pub(crate) is_probing: AtomicBool,
    pub(crate) next_probe_ms: AtomicU64,
    /// Only the running probe locks this. It publishes the results in the two fields below.
    limiter: Mutex<Limiter>,
    limit: AtomicUsize,
    is_congested: AtomicBool,
}

impl Slots {
    pub fn new(queue: Arc<RequestQueue>) -> Self {
        Self {
            queue,
            used: AtomicUsize::new(0),
            sent: AtomicUsize::new(0),
            finished: AtomicUsize::new(0),
            answered: AtomicUsize::new(0),
            is_probing: AtomicBool::new(false),
            next_probe_ms: AtomicU64::new(0),
            limiter: Mutex::default(),
            limit: AtomicUsize::new(INITIAL_LIMIT),
            is_congested: AtomicBool::new(false),
        }
    }

    pub fn limit(&self) -> usize {
        self.limit.load(SeqCst)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used.load(SeqCst) >= self.limit()
    }

    pub fn is_congested(&self) -> bool {
        self.is_congested.load(Relaxed)
    }

    /// Whether requests wait for an instance that is so slow that a new connection costs little.
    /// A worker of some servers, such as Puma, waits on an idle connection while others queue.
    pub fn is_short_of_workers(&self, latency_us: u64) -> bool {
        (self.is_congested() || self.queue.len() > 0)
            && latency_us.saturating_mul(MAX_CONNECTION_RATE) / 1_000_000 > self.limit() as u64
    }

    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut Limiter) -> R) -> R {
        let mut limiter = self.limiter.lock();
        let result = change(&mut limiter);
        self.limit.store(limiter.limit(), SeqCst);
        self.is_congested.store(limiter.is_congested(), Relaxed);
        result
    }
}

/// The right to send one request to an instance. Dropping it admits a queued request.
pub(crate) struct Slot {
    pub(crate) instance: Arc<Instance>,
    pub grant: Grant,
    /// Its position among the requests to the instance, once it is sent.
    number: Option<usize>,
}

impl Slot {
    pub fn take(instance: &Arc<Instance>) -> Option<Self> {
        let (slots, limit) = (&instance.slots, instance.slots.limit());
        slots.used.try_update(SeqCst, SeqCst, |used| (used < limit).then_some(used + 1)).ok()?;
        Some(Self { instance: Arc::clone(instance), grant: Grant::default(), number: None })
    }

    /// From now on the request is ahead of every new probe.
    pub(crate) fn set_sent(&mut self) {
        self.number = Some(self.instance.slots.sent.fetch_add(1, Relaxed) + 1);
    }

    pub(crate) fn set_answered(&self) {
        if self.instance.slots.is_probing.load(Relaxed) {
            self.instance.slots.answered.fetch_max(self.number.unwrap_or(0), Relaxed);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let slots = &self.instance.slots;
        if let Some(entry) = self.grant.entry {
            slots.queue.edit(|admission, _| admission.window.remove(entry));
        }
        if self.number.is_some() {
            slots.finished.fetch_add(1, Relaxed);
        }
        slots.used.fetch_sub(1, SeqCst);
        slots.queue.dispatch(&self.instance);
    }
}

/// The instances that a queued request may go to.
pub(crate) struct Eligible {
    /// The instance that `sticky` or a hash binds it to, for as long as that one serves.
    pub only: Option<Arc<Instance>>,
    pub tried: Vec<InstanceId>,
    /// Whether it stays in this data center, except under overload.
    pub stays_near: bool,
}

impl Eligible {
    pub fn includes(&self, instance: &Instance, is_overloaded: bool) -> bool {
        match &self.only {
            Some(only) if only.id == instance.id => !instance.retired.load(Relaxed),
            Some(only) if only.is_serving() => false,
            _ => {
                instance.is_serving()
                    && !self.tried.contains(&instance.id)
                    && (instance.is_near || !self.stays_near || is_overloaded)
            }
        }
    }
}

pub(crate) struct Waiter {
    eligible: Eligible,
    grant: oneshot::Sender<Slot>,
    _place: Permit,
}

/// The requests to one app that wait for a slot, on all threads.
pub(crate) struct RequestQueue {
    admission: Mutex<Admission<Waiter>>,
    origin: Instant,
    /// The state of `admission`, for readers without the lock.
    len: AtomicUsize,
    overloaded_until_ms: AtomicU64,
    has_window: AtomicBool,
    next_sample_ms: AtomicU64,
}

impl Default for RequestQueue {
    fn default() -> Self {
        let (admission, len, overloaded_until_ms, has_window, next_sample_ms) = Default::default();
        let origin = Instant::now();
        Self { admission, origin, len, overloaded_until_ms, has_window, next_sample_ms }
    }
}

/// A request in the queue. Dropping it removes the request.
pub(crate) struct Queued {
    queue: Arc<RequestQueue>,
    ticket: Ticket,
    /// Fails if the request is evicted.
    pub granted: oneshot::Receiver<Slot>,
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.queue.edit(|admission, _| admission.remove(self.ticket));
    }
}

impl RequestQueue {
    pub fn len(&self) -> usize {
        self.len.load(SeqCst)
    }

    pub(crate) fn ms(&self, now: Instant) -> u64 {
        ORIGIN_MS + now.saturating_duration_since(self.origin).as_millis() as u64
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.ms(Instant::now()) < self.overloaded_until_ms.load(Relaxed)
    }

    /// Whether the window wants to see a quick response.
    pub(crate) fn takes_sample(&self, now: Instant) -> bool {
        let now_ms = self.ms(now);
        let is_due = now_ms >= self.next_sample_ms.load(Relaxed);
        if is_due {
            self.next_sample_ms.store(now_ms + SAMPLE_INTERVAL_MS, Relaxed);
        }
        is_due
    }

    /// `change` gets the time.
    pub(crate) fn edit<R>(&self, change: impl FnOnce(&mut Admission<Waiter>, u64) -> R) -> R {
        let mut admission = self.admission.lock();
        let result = change(&mut admission, self.ms(Instant::now()));
        self.len.store(admission.len(), SeqCst);
        self.overloaded_until_ms.store(admission.overloaded_until_ms(), Relaxed);
        self.has_window.store(admission.window.size().is_some(), Relaxed);
        result
    }

    /// Returns the slot if the window has space for its request.
    pub(crate) fn admit(&self, mut slot: Slot, applicant: impl Fn() -> Applicant) -> Option<Slot> {
        if self.has_window.load(Relaxed) {
            slot.grant = self.edit(|admission, now_ms| admission.admit(applicant(), now_ms))?;
        }
        Some(slot)
    }

    /// Adds a request. If the app's share of `places` is used up, it replaces another request.
    pub(crate) fn push(
        self: &Arc<Self>,
        applicant: Applicant,
        eligible: Eligible,
        (places, tenant): (&Arc<Budget>, Tenant),
    ) -> Option<Queued> {
        let (grant, granted) = oneshot::channel();
        let ticket = self.edit(|admission, now_ms| {
            let place = places.try_take(tenant, 1).or_else(|_| {
                drop(admission.evict(now_ms));
                places.try_take(tenant, 1)
            });
            Some(admission.push(applicant, Waiter { eligible, grant, _place: place.ok()? }, now_ms))
        })?;
        Some(Queued { queue: Arc::clone(self), ticket, granted })
    }

    pub(crate) fn dispatch_all(&self, app: &App) {
        if self.len() > 0 {
            // The window may have space for only one request, which the least busy instance gets.
            let mut instances = Vec::from_iter(app.ready.iter().filter(|it| !it.slots.is_full()));
            instances.sort_by_cached_key(|instance| instance.slots.used.load(Relaxed));
            instances.into_iter().for_each(|instance| self.dispatch(instance));
        }
    }

    /// Gives the free slots of an instance to queued requests.
    pub fn dispatch(&self, instance: &Arc<Instance>) {
        while self.len() > 0 && !instance.slots.is_full() {
            let next = self.edit(|admission, now_ms| {
                let is_overloaded = admission.is_overloaded(now_ms);
                let is_free = !instance.slots.is_full();
                let accepts =
                    |it: &Waiter| is_free && it.eligible.includes(instance, is_overloaded);
                let next = admission.pop(now_ms, accepts)?;
                instance.slots.used.fetch_add(1, SeqCst);
                Some(next)
            });
            let Some((waiter, grant)) = next else { return };
            // If the request has just left, dropping the slot passes it on.
            let _ = waiter.grant.send(Slot { instance: Arc::clone(instance), grant, number: None });
        }
    }
}
