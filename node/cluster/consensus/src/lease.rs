//! Read leases: a follower that acknowledges a message promises not to vote for a stated time.
//!
//! The promise is enforced where a vote is saved, so it covers granting and campaigning alike.
//! Unlike openraft's lease, it is never waived on suspicion. [`crate::contacts`] has the leader's side.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The lease grows by this many round trips, so that a distant voter renews it in time.
const ROUND_TRIPS: u32 = 3;

/// The read leases of a node; see [`crate::Consensus::allow_leases`].
#[derive(Clone)]
pub struct LeaseConfig {
    /// The promise that a leader requests from a nearby voter. With `None` this node requests
    /// none, but still honors the requests of others.
    pub base: Option<Duration>,
    /// The longest promise, which a restarted voter waits out. All nodes must use the same value.
    pub max: Duration,
    /// The share of a promise that the leader relies on. The rest is the margin for clock drift.
    pub usable_percent: u32,
    /// The leader's clock. It must be monotonic, and advance while the machine is suspended.
    pub clock: Arc<dyn Fn() -> Duration + Send + Sync>,
    /// A fault that simulations must catch: writes are acknowledged without a grant's holder.
    #[cfg(any(test, debug_assertions, feature = "simulation"))]
    pub ignores_holders: bool,
}

impl LeaseConfig {
    /// Leases that a heartbeat every `period` renews without a gap.
    pub fn new(period: Duration, clock: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self {
            base: Some(period * 6 / 5),
            max: Duration::from_millis(500),
            usable_percent: 90,
            clock: Arc::new(clock),
            #[cfg(any(test, debug_assertions, feature = "simulation"))]
            ignores_holders: false,
        }
    }

    /// The part of a promise or grant that its beneficiary relies on.
    pub(crate) fn usable(&self, millis: u32) -> Duration {
        Duration::from_millis(millis.into()) * self.usable_percent / 100
    }

    /// The promise to request from a voter at this distance.
    pub(crate) fn duration(&self, round_trip: Duration) -> Option<Duration> {
        Some((self.base? + round_trip * ROUND_TRIPS).min(self.max))
    }
}

/// What a replica has promised to its leader.
#[derive(Default)]
pub(crate) struct Promise(Mutex<State>);

#[derive(Default)]
struct State {
    /// Leaders of earlier terms get no further promise.
    min_term: u64,
    /// The leader's term, and when the promise expires.
    current: Option<(u64, Instant)>,
}

impl Promise {
    /// Returns false if the replica has begun to leave `term`.
    pub(crate) fn extend(&self, term: u64, until: Instant) -> bool {
        let mut state = self.0.lock();
        if term >= state.min_term {
            state.current = state.current.max(Some((term, until)));
        }
        term >= state.min_term
    }

    /// Ends the promise to the leader of `term`, which has given up its lease or has a successor.
    pub(crate) fn release(&self, term: u64) {
        let mut state = self.0.lock();
        state.min_term = state.min_term.max(term.saturating_add(1));
        state.current.take_if(|(promised, _)| *promised <= term);
    }

    pub(crate) fn is_active(&self) -> bool {
        self.0.lock().current.is_some_and(|(_, until)| until > Instant::now())
    }

    /// Waits for the end of the promise, unless that takes longer than `max`.
    pub(crate) async fn wait_for_end(&self, max: std::time::Duration) {
        let until = self.0.lock().current.map(|(_, until)| until);
        let now = Instant::now();
        if let Some(until) = until.filter(|it| (now..now + max).contains(it)) {
            sleep_until(until).await;
        }
    }

    /// Waits until the replica may vote in `term`.
    pub(crate) async fn wait_to_vote(&self, term: u64) {
        let current = {
            let mut state = self.0.lock();
            state.min_term = state.min_term.max(term);
            state.current
        };
        if let Some((_, until)) = current.filter(|it| it.0 < term && it.1 > Instant::now()) {
            sleep_until(until).await;
        }
    }
}
