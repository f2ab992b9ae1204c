//! Returns the free pages of a store to the file system, in paced steps between other commits.

mod actor;
mod pace;

use std::time::{Duration, Instant};

use rung_shard::{Compaction, Shard, ShardError};

pub(crate) use self::actor::spec;
pub use self::pace::Pace;
use crate::replicas::Storage;

const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A compaction is abandoned after this many consecutive failures.
const MAX_FAILURES: u32 = 10;
/// The Raft log retains a fixed number of entries. Below this much free disk space, steps are so
/// small that those fit into half a segment, and the log can recycle its files.
const LOW_DISK_BYTES: u64 = 1 << 30;
const SMALL_STEP_BYTES: usize = 32 << 10;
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
        let bytes = self.step_bytes(free, storage.host.wal.stats().live_bytes);
        let bytes = bytes.ok_or(CompactionError::DiskFull(free >> 20))?;
        Ok(shard.compact(self.progress.clone(), bytes, STEP_TIMEOUT).await?)
    }

    /// The size of the next step, or `None` if it could fill the disk.
    fn step_bytes(&mut self, disk_free: u64, log_bytes: u64) -> Option<usize> {
        let min_log_bytes = self.min_log_bytes.unwrap_or(log_bytes).min(log_bytes);
        self.min_log_bytes = Some(min_log_bytes);
        // The log has one spare segment. Large values or a slow archive can make it need more.
        let needs_segment = log_bytes - min_log_bytes > LOG_SEGMENT_BYTES / 4 * 3;
        let needed = MIN_DISK_BYTES + if needs_segment { LOG_SEGMENT_BYTES } else { 0 };
        let bytes = if disk_free < LOW_DISK_BYTES { SMALL_STEP_BYTES } else { self.pace.bytes() };
        (disk_free >= needed).then_some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_shrink_and_then_pause_before_they_fill_the_disk() {
        let mut compactor = Compactor::default();
        let mut step = |disk: u64, log: u64| compactor.step_bytes(disk << 20, log << 20);
        assert!(step(5000, 200) > Some(SMALL_STEP_BYTES));
        assert_eq!(step(40, 100), Some(SMALL_STEP_BYTES));
        assert_eq!(step(10, 100), None);
        assert_eq!(step(40, 160), None);
        assert_eq!(step(100, 160), Some(SMALL_STEP_BYTES));
    }
}
