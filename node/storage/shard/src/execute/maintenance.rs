//! Support for migrations and for background work on an SQL database.

// `SqlError` is large, and this is not a hot path.
#![allow(clippy::result_large_err)]

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rung_sql::{Executor, SqlError};
use tokio::sync::oneshot;

use crate::cancel::Cancel;
use crate::error::ShardError;
use crate::execute::job::Verdict;
use crate::execute::job::{self, Boxed, Job, JobKind, Write, Written};
use crate::shard::Shard;
use crate::shard::unboxed;

/// The first format whose leaders give read grants.
const READ_GRANTS_FORMAT: u32 = 22;

impl Shard {
    /// Limits schema changes to what nodes of this cluster format can read.
    pub fn set_format(&self, format: u32) {
        self.core().format.store(format, Ordering::Relaxed);
        self.group().allow_grants(format >= READ_GRANTS_FORMAT);
    }

    /// While set, transactions may block others for [`crate::Limits::migration_time`].
    pub fn set_migrating(&self, is_migrating: bool) {
        self.core().is_migrating.store(is_migrating, Ordering::Relaxed);
    }

    /// As [`Shard::write`], but no transaction is aborted for blocking it. It returns after all
    /// earlier commits have become visible to readers.
    ///
    /// # Errors
    /// As [`Shard::write`], and [`ShardError::Refused`] with the error of `work`.
    pub async fn write_in_background<R: Send + 'static>(
        &self,
        timeout: Duration,
        mut work: impl FnMut(&mut Executor) -> Result<R, SqlError> + Send + 'static,
    ) -> Result<R, ShardError> {
        self.check_room()?;
        let write: Write = Box::new(move |executor| match work(executor) {
            result @ Ok(_) => Verdict::Keep(Box::new(result) as Boxed),
            result => Verdict::Undo(Box::new(result)),
        });
        let (until, cancel) = (Instant::now() + timeout, Cancel::new());
        let (reply, response) = oneshot::channel();
        let (job, stage) = Job::new(until, &cancel, JobKind::Write(write, reply));
        self.core().submit(Job { is_background: true, ..job });
        match job::wait(response, stage, until, cancel).await? {
            Written::Done(result, _) => unboxed::<Result<R, SqlError>>(result)
                .map_err(|error| ShardError::Refused(Box::new(error))),
            Written::Waits(..) => Err(ShardError::Changed),
        }
    }
}
