//! What a replica does once it has read a damaged page.

use std::sync::atomic::Ordering;

use crate::error::ShardError;
use crate::shard::Shard;
use crate::status::Stop;

impl Shard {
    /// The first damaged page that this replica has read.
    pub fn damage(&self) -> Option<String> {
        self.core().gate.damage()
    }

    /// Sets whether the group has a majority without this replica. If so, damage stops it, and
    /// requests are retried elsewhere. Otherwise only those fail that need a damaged page.
    pub fn set_expendable(&self, is_expendable: bool) {
        self.core().is_expendable.store(is_expendable, Ordering::Relaxed);
        let _ = self.stop_if_damaged();
    }

    /// See [`Shard::set_expendable`].
    pub fn is_expendable(&self) -> bool {
        self.core().is_expendable.load(Ordering::Relaxed)
    }

    pub(crate) fn stop_if_damaged(&self) -> Result<(), ShardError> {
        let Some(what) = self.damage().filter(|_| self.is_expendable()) else { return Ok(()) };
        self.core().stop(Stop::Damaged(what.clone()));
        Err(ShardError::Stopped(what))
    }
}
