//! Streams a snapshot of a replica to the target, beside the uploads of entries.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rung_pages::archive::BaseJob;
use rung_pages::{PAGE_BYTES, Snapshot};
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use rung_runtime::Task;

use super::disk_failure;

/// Above this much free space an upload is never aborted.
const AMPLE_BYTES: u64 = 1 << 30;

/// A base in the target.
#[derive(Clone, Copy)]
pub struct Base {
    pub bytes: u64,
    pub taken_ms: u64,
}

/// Dropping it aborts the upload.
pub struct BaseUpload {
    task: Task<Result<Base, Failure>>,
    /// The snapshot has everything that was acknowledged before this time.
    pub complete_ms: u64,
    /// Whether the spool's chain leads on from this base.
    pub is_continued: bool,
    /// The weight of the entries that were uploaded since the snapshot.
    pub weight: u64,
    free_at_start: u64,
}

impl BaseUpload {
    pub fn start(
        folder: Repository,
        (job, snapshot): (BaseJob, Snapshot),
        complete_ms: u64,
        free_at_start: u64,
    ) -> Self {
        let task = rung_runtime::spawn(async move {
            let count = Arc::new(AtomicU64::new(0));
            let max_bytes = u64::from(snapshot.header().size) * PAGE_BYTES as u64;
            let source = job.stream(snapshot).map_err(disk_failure)?;
            let counted = Counted { source, count: Arc::clone(&count) };
            folder.put_large(&job.name(), Box::new(counted), max_bytes).await?;
            Ok(Base { bytes: count.load(Ordering::Relaxed), taken_ms: job.taken_ms() })
        });
        Self { task, complete_ms, is_continued: true, weight: 0, free_at_start }
    }

    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// A snapshot retains the pages that are overwritten before it has read them, so a slow
    /// target costs disk space.
    pub fn endangers_disk(&self, free_bytes: u64) -> bool {
        free_bytes < AMPLE_BYTES.min(self.free_at_start / 2)
    }

    pub async fn result(&mut self) -> Result<Base, Failure> {
        (&mut self.task).await.map_err(|error| {
            Failure::new(Code::Internal, "the upload of a base backup was interrupted")
                .because(error)
        })?
    }
}

struct Counted<R> {
    source: R,
    count: Arc<AtomicU64>,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer)?;
        self.count.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}
