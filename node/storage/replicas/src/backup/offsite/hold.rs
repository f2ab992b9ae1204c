//! Determines how much of its log a replica retains for the uploader.
//!
//! The uploader reports a time, not a log index. Each replica therefore samples its applied index:
//! an entry that was applied before the reported time is in the target.

use std::collections::VecDeque;

const SAMPLE_INTERVAL_MS: u64 = 1000;
const MAX_SAMPLES: usize = 600;
/// Allows for differing clocks. A larger difference can cost a new base, but no data.
const CLOCK_MARGIN_MS: u64 = 2000;

#[derive(Default)]
pub struct LogHold {
    /// Times with the applied index, the oldest first.
    samples: VecDeque<(u64, u64)>,
    uploaded: u64,
}

impl LogHold {
    /// Returns the last log index that is known to be in the target.
    pub fn update(&mut self, now_ms: u64, applied: u64, complete_ms: Option<u64>) -> u64 {
        let is_new = |&(at_ms, index): &(u64, u64)| {
            applied > index && now_ms.abs_diff(at_ms) >= SAMPLE_INTERVAL_MS
        };
        if self.samples.back().is_none_or(is_new) {
            if self.samples.len() == MAX_SAMPLES {
                self.samples.pop_front();
            }
            self.samples.push_back((now_ms, applied));
        }
        while let Some(&(at_ms, index)) = self.samples.front()
            && Some(at_ms + CLOCK_MARGIN_MS) <= complete_ms
        {
            self.samples.pop_front();
            self.uploaded = index;
        }
        self.uploaded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_released_only_after_a_later_report() {
        let mut hold = LogHold::default();
        assert_eq!(hold.update(10_000, 5, None), 0);
        assert_eq!(hold.update(20_000, 9, Some(11_000)), 0, "within the clock margin");
        assert_eq!(hold.update(30_000, 12, Some(19_000)), 5);
        assert_eq!(hold.update(40_000, 15, None), 5, "the uploader has gone");
        assert_eq!(hold.update(50_000, 15, Some(45_000)), 15);
    }
}
