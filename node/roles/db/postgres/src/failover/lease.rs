//! How long a primary may go on without asking whether another one has taken over.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::time::sleep;

/// How soon somebody who waits looks again.
const LOOK: Duration = Duration::from_millis(5);
/// How often somebody looks who only has to know when it is over for long.
const WATCH: Duration = Duration::from_millis(500);

/// A time up to which no other primary is expected. It runs out by itself, so a process that
/// was stopped finds it over when it wakes, before it has done anything.
#[derive(Debug)]
pub struct Lease {
    begun: Instant,
    /// Milliseconds after that.
    until: AtomicU64,
    is_suspended: AtomicBool,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            begun: Instant::now(),
            until: AtomicU64::new(0),
            is_suspended: AtomicBool::new(false),
        }
    }
}

/// Each is equal to itself alone.
impl PartialEq for Lease {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Lease {}

impl Lease {
    /// It holds until then, unless it does for longer already.
    pub fn extend(&self, until: Instant) {
        let until = until.saturating_duration_since(self.begun).as_millis();
        self.until.fetch_max(u64::try_from(until).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// While suspended the lease does not hold, although the other nodes respond. This gives
    /// commits that no majority confirms the same deadline as on a primary that is cut off.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.store(is_suspended, Ordering::Relaxed);
    }

    pub fn holds(&self) -> bool {
        !self.is_suspended.load(Ordering::Relaxed)
            && self.begun.elapsed().as_millis() < u128::from(self.until.load(Ordering::Relaxed))
    }

    /// Returns as soon as it holds.
    pub async fn held(&self) {
        while !self.holds() {
            sleep(LOOK).await;
        }
    }

    /// Returns when it has been seen to be over for so long. The time for which this process
    /// was stopped does not count: the others may well be there.
    pub async fn lost_for(&self, patience: Duration) {
        let mut over = Duration::ZERO;
        while over < patience {
            let pause = WATCH.min(patience);
            // All sessions of a thread share this wakeup.
            tokio::time::sleep_until(rung_sched::tick_within(pause)).await;
            over = if self.holds() { Duration::ZERO } else { over + pause };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lease_runs_out_and_who_waits_for_it_goes_on_when_it_is_extended() {
        let lease = Lease::default();
        assert!(!lease.holds());
        lease.extend(Instant::now() + Duration::from_secs(60));
        lease.extend(Instant::now());
        assert!(lease.holds(), "an older word takes nothing back");
        let short = Lease::default();
        short.extend(Instant::now() + Duration::from_millis(20));
        while short.holds() {
            tokio::task::yield_now().await;
        }
        let extend = async {
            tokio::task::yield_now().await;
            short.extend(Instant::now() + Duration::from_secs(60));
        };
        tokio::join!(short.held(), extend);
    }
}
