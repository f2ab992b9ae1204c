//! Delays a scale-in while jobs run, because a backlog does not show which workers run them.
//!
//! A busy queue never has none running. A long job shows as a floor to which the count of running
//! jobs keeps returning, so scale-in also proceeds when jobs come and go without such a floor.

/// The same bound as for a worker that finishes its job after SIGTERM.
const MAX_DELAY_MS: u64 = 86_400_000;
const MIN_OBSERVATION_MS: u64 = 30_000;
/// The lowest count is a floor if it accounts for one part in this many of the time.
const FLOOR_PARTS: u64 = 30;
/// This many jobs must start, beyond those that are running.
const MIN_STARTS: u64 = 10;

/// The running jobs since a scale-in became due.
#[derive(Clone, Copy, Debug)]
pub struct Delay {
    due_ms: u64,
    /// The time and the count of the last observation, and of the first with the lowest count.
    last: (u64, u64),
    lowest: (u64, u64),
    at_lowest_ms: u64,
    starts: u64,
}

impl Delay {
    pub(super) fn new(now_ms: u64, running: u64) -> Self {
        let last = (now_ms, running);
        Self { due_ms: now_ms, last, lowest: last, at_lowest_ms: 0, starts: 0 }
    }

    /// Returns `None` if the scale-in may proceed.
    pub(super) fn observe(mut self, now_ms: u64, running: u64) -> Option<Self> {
        if running < self.lowest.1 {
            self = Self { due_ms: self.due_ms, ..Self::new(now_ms, running) };
        }
        let (last_ms, last) = std::mem::replace(&mut self.last, (now_ms, running));
        let (lowest_ms, lowest) = self.lowest;
        self.at_lowest_ms += if last == lowest { now_ms - last_ms } else { 0 };
        self.starts = self.starts.saturating_add(running.saturating_sub(last));
        let has_turned_over = self.starts >= running.saturating_add(MIN_STARTS)
            && now_ms - lowest_ms > MIN_OBSERVATION_MS.max(self.at_lowest_ms * FLOOR_PARTS);
        (running > 0 && !has_turned_over && now_ms - self.due_ms < MAX_DELAY_MS).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_never_ends_delays_a_scale_in_by_a_day() {
        let delay = Delay::new(0, 2).observe(MAX_DELAY_MS - 1, 1).unwrap();
        assert!(delay.observe(MAX_DELAY_MS, 1).is_none());
    }
}
