//! The slots of an instance, and their transfer to queued requests.
//!
//! While no request is queued, taking and freeing a slot costs a few atomic operations and no lock.

use std::net::IpAddr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rung_budget::{Budget, Permit, Tenant};
use rung_proto::InstanceId;
use tokio::sync::oneshot;

use super::fair_queue::{FairQueue, Ticket};
use super::limiter::{INITIAL_LIMIT, Limiter};
use crate::instance::Instance;

/// The requests per second up to which a congested instance gets a new connection for each.
const MAX_CONNECTION_RATE: u64 = 500;

/// The requests of this load balancer that wait for a response head from one instance.
pub(crate) struct Slots {
    pub(super) queue: Arc<RequestQueue>,
    pub(super) used: AtomicUsize,
    /// Counters of the requests that have reached the instance, and of those that have ended.
    pub(super) sent: AtomicUsize,
    pub(super) finished: AtomicUsize,
    pub(super) is_probing: AtomicBool,
    pub(super) next_probe_ms: AtomicU64,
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

    pub(super) fn is_full(&self) -> bool {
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

    pub(super) fn update<R>(&self, change: impl FnOnce(&mut Limiter) -> R) -> R {
        let mut limiter = self.limiter.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut limiter);
        self.limit.store(limiter.limit(), SeqCst);
        self.is_congested.store(limiter.is_congested(), Relaxed);
        result
    }
}

/// The right to send one request to an instance. Dropping it admits a queued request.
pub(crate) struct Slot {
    pub(super) instance: Arc<Instance>,
    is_sent: bool,
}

impl Slot {
    pub(super) fn take(instance: &Arc<Instance>) -> Option<Self> {
        let (slots, limit) = (&instance.slots, instance.slots.limit());
        slots.used.fetch_update(SeqCst, SeqCst, |used| (used < limit).then_some(used + 1)).ok()?;
        Some(Self { instance: Arc::clone(instance), is_sent: false })
    }

    /// From now on the request is ahead of every new probe.
    pub(super) fn set_sent(&mut self) {
        self.is_sent = true;
        self.instance.slots.sent.fetch_add(1, Relaxed);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let slots = &self.instance.slots;
        if self.is_sent {
            slots.finished.fetch_add(1, Relaxed);
        }
        slots.used.fetch_sub(1, SeqCst);
        slots.queue.dispatch(&self.instance);
    }
}

/// The instances that a queued request may go to.
pub(super) struct Eligible {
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

struct Waiter {
    eligible: Eligible,
    grant: oneshot::Sender<Slot>,
    _place: Permit,
}

/// The requests to one app that wait for a slot, on all threads.
#[derive(Default)]
pub(crate) struct RequestQueue {
    waiters: Mutex<FairQueue<Waiter>>,
    /// The state of `waiters`, for readers without the lock.
    len: AtomicUsize,
    is_overloaded: AtomicBool,
}

/// A request in the queue. Dropping it removes the request.
pub(super) struct Queued {
    queue: Arc<RequestQueue>,
    ticket: Ticket,
    /// Fails if the request is evicted.
    pub granted: oneshot::Receiver<Slot>,
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.queue.edit(|waiters| waiters.remove(self.ticket));
    }
}

impl RequestQueue {
    pub fn len(&self) -> usize {
        self.len.load(SeqCst)
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.is_overloaded.load(Relaxed)
    }

    pub(super) fn set_overloaded(&self) {
        if !self.is_overloaded() {
            self.edit(FairQueue::set_overloaded);
        }
    }

    fn edit<R>(&self, change: impl FnOnce(&mut FairQueue<Waiter>) -> R) -> R {
        let mut waiters: MutexGuard<'_, _> =
            self.waiters.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut waiters);
        self.len.store(waiters.len(), SeqCst);
        self.is_overloaded.store(waiters.is_overloaded(), Relaxed);
        result
    }

    /// Adds a request. If the app's share of `places` is used up, it replaces another request.
    pub(super) fn push(
        self: &Arc<Self>,
        client: IpAddr,
        eligible: Eligible,
        (places, tenant): (&Arc<Budget>, Tenant),
        now_ms: u64,
    ) -> Option<Queued> {
        let (grant, granted) = oneshot::channel();
        let ticket = self.edit(|waiters| {
            let place = places.try_take(tenant, 1).or_else(|_| {
                waiters.set_overloaded();
                drop(waiters.evict());
                places.try_take(tenant, 1)
            });
            Some(waiters.push(client, Waiter { eligible, grant, _place: place.ok()? }, now_ms))
        })?;
        Some(Queued { queue: Arc::clone(self), ticket, granted })
    }

    /// Gives the free slots of an instance to queued requests.
    pub fn dispatch(&self, instance: &Arc<Instance>) {
        while self.len() > 0 && !instance.slots.is_full() {
            let next = self.edit(|waiters| {
                let is_overloaded = waiters.is_overloaded();
                let is_free = !instance.slots.is_full();
                let waiter =
                    waiters.pop(|it| is_free && it.eligible.includes(instance, is_overloaded))?;
                instance.slots.used.fetch_add(1, SeqCst);
                Some(waiter)
            });
            let Some(waiter) = next else { return };
            // If the request has just left, dropping the slot passes it on.
            let _ = waiter.grant.send(Slot { instance: Arc::clone(instance), is_sent: false });
        }
    }
}
