//! Publishes the progress of an upload in this node's soft state.

use std::fmt::Display;
use std::sync::Arc;

use rung_api::BackupProgress;
use rung_host::Host;

const MAX_PROBLEM_CHARS: usize = 400;

/// The progress of one shard's backup. Dropping it withdraws the report.
pub struct Reporter {
    host: Arc<Host>,
    progress: BackupProgress,
}

impl Reporter {
    pub(crate) fn new(host: &Arc<Host>, store: &str, shard: u32, revision: u64) -> Self {
        let progress =
            BackupProgress { store: store.to_owned(), shard, revision, ..Default::default() };
        Self { host: Arc::clone(host), progress }
    }

    /// The uploaded restore point `point_ms` has everything acknowledged before `through_ms`.
    pub fn complete(&mut self, through_ms: u64, point_ms: u64) {
        self.progress.point_ms = self.progress.point_ms.max(Some(point_ms));
        self.progress.complete_ms = self.progress.complete_ms.max(Some(through_ms));
        self.progress.problem = None;
        self.publish();
    }

    /// The bytes on this node that wait for their upload.
    pub fn pending(&mut self, bytes: u64) {
        if self.progress.pending_bytes != bytes {
            self.progress.pending_bytes = bytes;
            self.publish();
        }
    }

    /// Reports and logs why the backup does not advance.
    pub fn failed(&mut self, error: &dyn Display) {
        let problem: String = error.to_string().chars().take(MAX_PROBLEM_CHARS).collect();
        if self.progress.problem.is_none() {
            tracing::warn!(store = self.progress.store, problem, "a backup cannot be uploaded");
        }
        self.progress.problem = Some(problem);
        self.publish();
    }

    fn is_mine(&self, other: &BackupProgress) -> bool {
        let mine = &self.progress;
        (&mine.store, mine.shard, mine.revision) == (&other.store, other.shard, other.revision)
    }

    fn publish(&self) {
        self.host.soft.update(|mine| {
            mine.backups.retain(|other| !self.is_mine(other));
            mine.backups.push(self.progress.clone());
        });
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.host.soft.update(|mine| mine.backups.retain(|other| !self.is_mine(other)));
    }
}
