//! When a shard that has given rows away rewrites its file.

use std::time::{Duration, Instant};

/// Each attempt blocks the shard's writes.
const MAX_ATTEMPTS: u32 = 3;
/// Multiplied by the number of failures. Other shards may still keep the machine busy.
const RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct CompactionSchedule {
    /// The slots that have left since the last compaction.
    given: usize,
    attempts: u32,
    retry_at: Option<Instant>,
}

impl CompactionSchedule {
    pub(super) fn record_given(&mut self, slots: usize) {
        self.given += slots;
    }

    /// Whether to compact a shard that has `slots` left.
    pub(super) fn is_due(&self, slots: usize, now: Instant) -> bool {
        slots > 0 && self.given * 16 >= slots && self.retry_at.is_none_or(|at| at <= now)
    }

    pub(super) fn record_attempt(&mut self, has_succeeded: bool, now: Instant) {
        self.attempts += 1;
        self.retry_at = Some(now + RETRY_DELAY * self.attempts);
        if has_succeeded || self.attempts == MAX_ATTEMPTS {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The minutes of an hour in which a shard is compacted, if the first attempts fail.
    fn attempts(given: usize, failures: usize) -> Vec<u64> {
        let (mut schedule, start) = (CompactionSchedule::default(), Instant::now());
        schedule.record_given(given);
        let mut minutes = Vec::new();
        for minute in 0..60 {
            let now = start + Duration::from_secs(minute * 60);
            if schedule.is_due(1600, now) {
                schedule.record_attempt(minutes.len() >= failures, now);
                minutes.push(minute);
            }
        }
        minutes
    }

    #[test]
    fn a_failed_compaction_is_retried_twice() {
        assert!(attempts(99, 0).is_empty());
        assert_eq!(attempts(100, 0), [0]);
        assert_eq!(attempts(100, 1), [0, 1]);
        assert_eq!(attempts(100, 60), [0, 1, 3]);
    }
}
