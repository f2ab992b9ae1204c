//! The size of the steps of a move or a compaction, and the pauses between them.
//!
//! A step waits for the same writer, disks and CPUs as the app's statements, and they wait for it.
//! So its duration stands for their latency.

use std::time::Duration;

const MIN_BYTES: usize = 64 << 10;
const MAX_BYTES: usize = 1 << 20;
/// How much longer than the fastest one a step may take. The fastest consists of round trips and
/// syncs, which a smaller step would not shorten.
const TARGET_WORK: Duration = Duration::from_millis(25);
const MAX_PAUSE: Duration = Duration::from_secs(2);

pub struct Pace {
    bytes: usize,
    fastest: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self { bytes: MIN_BYTES, fastest: Duration::MAX }
    }
}

impl Pace {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the pause after a step that took this long.
    pub fn record(&mut self, elapsed: Duration) -> Duration {
        self.fastest = self.fastest.min(elapsed);
        let work = elapsed - self.fastest;
        let is_quick = work < TARGET_WORK.max(self.fastest);
        let bytes = if is_quick { self.bytes * 9 / 8 } else { self.bytes * 8 / 9 };
        self.bytes = bytes.clamp(MIN_BYTES, MAX_BYTES);
        work.min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size in KiB after many steps that take `fixed_ms`, and `ms_per_mib` more.
    fn settle(pace: &mut Pace, fixed_ms: u64, ms_per_mib: u64) -> usize {
        for _ in 0..100 {
            pace.record(Duration::from_millis(
                fixed_ms + ((pace.bytes() as u64 * ms_per_mib) >> 20),
            ));
        }
        pace.bytes() >> 10
    }

    #[test]
    fn steps_shrink_under_load_but_not_with_distance() {
        let mut pace = Pace::default();
        assert_eq!(settle(&mut pace, 5, 10), 1024);
        assert!((100..400).contains(&settle(&mut pace, 5, 150)));
        assert_eq!(settle(&mut pace, 500, 150), 64);
        assert_eq!(pace.record(Duration::from_secs(60)), MAX_PAUSE);
        assert_eq!(settle(&mut Pace::default(), 500, 150), 1024);
    }
}
