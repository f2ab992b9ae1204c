//! Frees the space of the rows that have left a shard.

use std::time::{Duration, Instant};

use rung_shard::{Compaction, Shard, ShardError};

use super::pace::Pace;

const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A compaction is abandoned after this many consecutive failures.
const MAX_FAILURES: u32 = 10;

#[derive(Default)]
pub(super) struct Compactor {
    /// The slots that have left since the last compaction.
    given: usize,
    progress: Compaction,
    failures: u32,
    pace: Pace,
}

impl Compactor {
    pub(super) fn record_given(&mut self, slots: usize) {
        *self = Self { given: self.given + slots, ..Self::default() };
    }

    /// Whether to compact a shard that has `slots` left.
    pub(super) fn is_due(&self, slots: usize) -> bool {
        slots > 0 && self.given * 16 >= slots && self.failures < MAX_FAILURES
    }

    /// Compacts until the deadline or the end.
    pub(super) async fn run(&mut self, shard: &Shard, until: Instant) -> Result<(), ShardError> {
        while Instant::now() < until {
            let began = Instant::now();
            let next = shard.compact(self.progress.clone(), self.pace.bytes(), STEP_TIMEOUT).await;
            let Some(next) = next.inspect_err(|_| self.failures += 1)? else {
                *self = Self::default();
                break;
            };
            (self.progress, self.failures) = (next, 0);
            tokio::time::sleep(self.pace.record(began.elapsed())).await;
        }
        Ok(())
    }
}
