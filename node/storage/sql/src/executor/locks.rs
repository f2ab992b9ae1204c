//! Reports the rows that statements touch.

use std::time::Duration;

use super::Executor;
use crate::row_locks::Footprint;
use crate::row_locks::observer::Interruption;

impl Executor {
    /// Call this when a transaction begins, also one that is part of a batch.
    pub fn reset_locks(&mut self) {
        self.locks.reset(&self.connection);
    }

    /// Runs `work`, and returns what it has touched. With `hashes_values`, the digest covers the
    /// written values.
    pub fn tracing_locks<R>(
        &mut self,
        hashes_values: bool,
        work: impl FnOnce(&mut Self) -> R,
    ) -> (R, Footprint) {
        self.locks.begin_statement(hashes_values);
        (work(self), self.locks.end_statement(&self.connection))
    }

    /// Sets [`Footprint::timeout`] for the next statement.
    pub fn set_lock_timeout(&mut self, timeout: Duration) {
        self.locks.set_timeout(timeout);
    }

    pub fn stop_tracking(&mut self, reason: Interruption) {
        self.locks.stop_observing(reason);
    }
}
