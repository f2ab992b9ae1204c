//! Returns the free pages of a store to the file system, in paced steps between other commits.

mod actor;
mod pace;

use std::time::{Duration, Instant};

use rung_shard::{Compaction, Shard, ShardError};

pub(crate) use self::actor::spec;
pub use self::pace::Pace;
use crate::local::replicas::Storage;

const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A compaction is abandoned after this many consecutive failures.
const MAX_FAILURES: u32 = 10;
/// SQLite's WAL needs this much until its next checkpoint.
const MIN_DISK_BYTES: u64 = 24 << 20;
const LOG_SEGMENT_BYTES: u64 = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    #[error("only {0} MiB of disk space are left for its log; free some disk space")]
    DiskFull(u64),
    #[error("the free disk space is unknown: {0}")]
    Disk(#[from] std::io::Error),
    #[error(transparent)]
    Step(#[from] ShardError),
}

/// One compaction of a primary's file.
#[derive(Default)]
pub struct Compactor {
    progress: Compaction,
    failures: u32,
    pace: Pace,
    /// The smallest size of the node's Raft log during this compaction.
    min_log_bytes: Option<u64>,
}

impl Compactor {
    pub fn has_failed(&self) -> bool {
        self.failures >= MAX_FAILURES
    }

    /// Compacts until the deadline. Returns whether the compaction is complete.
    ///
    /// # Errors
    /// A step failed. The next call repeats it.
    pub async fn run(
        &mut self,
        storage: &Storage,
        shard: &Shard,
        until: Instant,
    ) -> Result<bool, CompactionError> {
        while Instant::now() < until {
            let began = Instant::now();
            let next = self.step(storage, shard).await;
            let Some(next) = next.inspect_err(|_| self.failures += 1)? else { return Ok(true) };
            (self.progress, self.failures) = (next, 0);
            tokio::time::sleep(self.pace.record(began.elapsed())).await;
        }
        Ok(false)
    }

    async fn step(
        &mut self,
        storage: &Storage,
        shard: &Shard,
    ) -> Result<Option<Compaction>, CompactionError> {
        let dir = shard.dir().to_owned();
        let disk = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&dir)).await;
        let disk = disk.map_err(std::io::Error::from)?.map_err(std::io::Error::from)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free < self.needed_space(storage.host.wal.stats().live_bytes) {
            return Err(CompactionError::DiskFull(free >> 20));
        }
        Ok(shard.compact(self.progress.clone(), self.pace.bytes(), STEP_TIMEOUT).await?)
    }

    /// With less free space than this, the next step could fill the disk.
    fn needed_space(&mut self, log_bytes: u64) -> u64 {
        let min_log_bytes = self.min_log_bytes.unwrap_or(log_bytes).min(log_bytes);
        self.min_log_bytes = Some(min_log_bytes);
        // The log has one spare segment. A slow replica or archive can make it need more.
        let needs_segment = log_bytes - min_log_bytes > LOG_SEGMENT_BYTES / 4 * 3;
        MIN_DISK_BYTES + if needs_segment { LOG_SEGMENT_BYTES } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_keeps_growing_needs_space_for_a_segment() {
        let mut compactor = Compactor::default();
        let needed = [200, 100, 160, 120].map(|log| compactor.needed_space(log << 20) >> 20);
        assert_eq!(needed, [24, 24, 88, 24]);
    }
}
