//! The clock that openraft reads.
//!
//! openraft timestamps an append request when the network takes it from the request stream. It
//! matches responses to requests by log ID, so the response for an entry also confirms any later
//! commit-only request that follows that entry. A delayed response would then prove leadership at
//! a time when the follower had already elected another leader, which breaks linearizable reads
//! and leases. To prevent this, a commit-only request is backdated to the send time of the
//! request whose response can confirm it.

use std::cell::Cell;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use tokio::time::Instant;

thread_local! {
    static BACKDATED: Cell<Option<Instant>> = const { Cell::new(None) };
}

#[cfg(test)]
thread_local! {
    /// Disables backdating, so that a simulation can verify that it detects the stale read.
    pub(crate) static SKIP_BACKDATING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `poll` with openraft's clock on this thread set to `time`, if there is one.
pub(crate) fn backdated<T>(time: Option<Instant>, poll: impl FnOnce() -> T) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            end_backdating();
        }
    }
    #[cfg(test)]
    let time = time.filter(|_| !SKIP_BACKDATING.get());
    let _reset = Reset;
    BACKDATED.set(time);
    poll()
}

/// Restores the real time for the rest of a [`backdated`] call.
pub(crate) fn end_backdating() {
    BACKDATED.set(None);
}

/// Tokio's `Instant`, except that the current time can be backdated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RaftInstant(pub(crate) Instant);

impl openraft::Instant for RaftInstant {
    fn now() -> Self {
        Self(BACKDATED.get().unwrap_or_else(Instant::now))
    }
}

impl Add<Duration> for RaftInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for RaftInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}
