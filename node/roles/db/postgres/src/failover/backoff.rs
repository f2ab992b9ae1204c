//! Delays repeated failovers of one database.
//!
//! A primary that is only slow looks like one that has failed, and its successor on an equally
//! overloaded machine is as slow. Each failover after a timeout therefore lengthens the next
//! timeout. Failovers with proof, such as a refused port, neither wait nor count.

use std::time::Duration;

use tokio::time::Instant;

const STEP: Duration = Duration::from_secs(1);
const MAX_DOUBLINGS: u32 = 3;
/// The delay is forgotten after this long without a failover.
const RESET_AFTER: Duration = Duration::from_secs(60);

#[derive(Default, Debug)]
pub struct FailoverBackoff {
    doublings: u32,
    last: Option<Instant>,
}

impl FailoverBackoff {
    /// The time to add to the failure timeout: 0, 1, 3 and then 7 s.
    pub fn delay(&self, now: Instant) -> Duration {
        STEP * ((1 << self.doublings_at(now)) - 1)
    }

    pub fn record(&mut self, now: Instant) {
        self.doublings = (self.doublings_at(now) + 1).min(MAX_DOUBLINGS);
        self.last = Some(now);
    }

    fn doublings_at(&self, now: Instant) -> u32 {
        self.last.filter(|last| now - *last < RESET_AFTER).map_or(0, |_| self.doublings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failover_is_not_delayed_and_a_quiet_minute_resets_the_delay() {
        let (mut backoff, mut now) = (FailoverBackoff::default(), Instant::now());
        for seconds in [0, 1, 3, 7, 7] {
            assert_eq!(backoff.delay(now), Duration::from_secs(seconds));
            backoff.record(now);
            now += RESET_AFTER / 2;
        }
        now += RESET_AFTER / 2;
        assert_eq!(backoff.delay(now), Duration::ZERO);
        backoff.record(now);
        assert_eq!(backoff.delay(now), STEP);
    }
}
