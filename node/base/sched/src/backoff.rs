//! Exponential backoff for failovers that repeat.

use std::time::Duration;

/// After each such period without a failover, one is forgotten.
const FORGET: Duration = Duration::from_secs(30);
const MAX_COUNT: u32 = 4;

/// Counts recent failovers. `now` is any monotonic time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Backoff {
    count: u32,
    last: Duration,
}

impl Backoff {
    /// Records a failover.
    pub fn record(&mut self, now: Duration) {
        *self = Self { count: (self.count(now) + 1).min(MAX_COUNT), last: now };
    }

    /// The time to add to `timeout`: nothing after one failover, then 1, 3 and 7 times it.
    pub fn extra(&self, now: Duration, timeout: Duration) -> Duration {
        timeout * ((1 << self.count(now).saturating_sub(1)) - 1)
    }

    fn count(&self, now: Duration) -> u32 {
        let forgotten = now.saturating_sub(self.last).as_secs() / FORGET.as_secs();
        self.count.saturating_sub(u32::try_from(forgotten).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failovers_back_off_and_calm_undoes_it() {
        let (mut backoff, at) = (Backoff::default(), Duration::from_secs);
        let extra = |backoff: &Backoff, now| backoff.extra(at(now), at(1)).as_secs();
        assert_eq!(extra(&backoff, 0), 0);
        let growing = [0, 5, 10, 15, 20].map(|now| {
            backoff.record(at(now));
            extra(&backoff, now)
        });
        assert_eq!(growing, [0, 1, 3, 7, 7]);
        assert_eq!([49, 50, 80, 110].map(|now| extra(&backoff, now)), [7, 3, 1, 0]);
    }
}
