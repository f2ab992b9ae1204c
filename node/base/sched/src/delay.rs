//! Turns observed delays into extra time for failure detectors.

use std::time::Duration;

/// The most that is added to any timeout.
pub const MAX_ALLOWANCE: Duration = Duration::from_secs(8);
/// Delays up to this are normal on an idle machine and earn no allowance.
const NOISE: Duration = Duration::from_millis(10);
/// A request and its response each wait for several threads, and the next stall may be longer
/// than the last.
const SAFETY_FACTOR: u32 = 8;
const HALF_LIFE: Duration = Duration::from_secs(15);
/// One sample raises the estimate to at most twice its value plus this. A single long pause
/// (SIGSTOP, a migrated VM) says little about the future; repeated stalls do.
const MAX_STEP: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_millis(1010);

/// The recent peak of a delay, with exponential decay. `now` is any monotonic time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DelayEstimate {
    peak: Duration,
    at: Duration,
}

impl DelayEstimate {
    /// Records that something happened `delay` later than it was due.
    pub fn observe(&mut self, now: Duration, delay: Duration) {
        let current = self.delay(now);
        if delay > current {
            *self = Self { peak: delay.min(current * 2 + MAX_STEP).min(MAX_DELAY), at: now };
        }
    }

    /// The delay to expect.
    pub fn delay(&self, now: Duration) -> Duration {
        let half_lives = now.saturating_sub(self.at).div_duration_f64(HALF_LIFE);
        self.peak.mul_f64((-half_lives).exp2())
    }

    /// The time to add to a timeout: zero without overload, at most [`MAX_ALLOWANCE`].
    pub fn allowance(&self, now: Duration) -> Duration {
        allowance_for(self.delay(now))
    }
}

pub(crate) fn allowance_for(delay: Duration) -> Duration {
    (delay.saturating_sub(NOISE) * SAFETY_FACTOR).min(MAX_ALLOWANCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn timer_noise_earns_no_allowance() {
        let mut estimate = DelayEstimate::default();
        (0..1000).for_each(|tick| estimate.observe(ms(tick * 100), ms(tick % 11)));
        assert_eq!(estimate.allowance(ms(100_000)), Duration::ZERO);
    }

    #[test]
    fn a_single_pause_counts_little_and_is_forgotten_within_a_minute() {
        let mut estimate = DelayEstimate::default();
        estimate.observe(ms(0), Duration::from_secs(3600));
        assert_eq!(estimate.allowance(ms(0)), ms(720));
        assert_eq!(estimate.delay(HALF_LIFE), ms(50));
        assert_eq!(estimate.allowance(ms(60_000)), Duration::ZERO);
    }

    #[test]
    fn repeated_stalls_reach_the_limit_in_four_steps() {
        let mut estimate = DelayEstimate::default();
        let allowances = [(); 5].map(|()| {
            estimate.observe(ms(0), ms(5000));
            estimate.allowance(ms(0))
        });
        assert_eq!(allowances, [ms(720), ms(2320), ms(5520), MAX_ALLOWANCE, MAX_ALLOWANCE]);
    }
}
