//! One transaction's entry in the lock table, and its waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_sql::Footprint;
use tokio::time::timeout_at;

use crate::cancel::Cancel;
use crate::core::Core;
use crate::error::ShardError;
use crate::execute::claims::{POLL_INTERVAL, Wakeup};

/// Waiting for a lock means executing again, so longer work overrides the lock instead.
pub(crate) const MAX_REPEATED_WORK: Duration = Duration::from_secs(2);

pub(crate) const LOCK_WAIT: ShardError = ShardError::TimedOut("waited for a row lock");

/// Holds the locks of one transaction until it is dropped.
pub(crate) struct Claim {
    pub core: Arc<Core>,
    pub number: u64,
    pub is_autocommit: bool,
}

/// A running statement, during which its transaction does not count as idle.
pub(crate) struct Busy(Arc<Claim>);

impl Drop for Claim {
    fn drop(&mut self) {
        self.core.claims.release(self.number);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.core.claims.leave(self.0.number);
    }
}

impl Claim {
    pub fn new(core: &Arc<Core>, is_autocommit: bool) -> Arc<Self> {
        let number = core.claims.register(is_autocommit);
        Arc::new(Self { core: Arc::clone(core), number, is_autocommit })
    }

    /// # Errors
    /// The reason why the transaction has lost its locks.
    pub fn enter(self: &Arc<Self>) -> Result<Busy, ShardError> {
        self.core.claims.enter(self.number).map(|()| Busy(Arc::clone(self)))
    }

    /// Waits for a statement's locks, and takes them. The caller must not hold the writer.
    /// `before_waiting` runs unless they are free.
    ///
    /// # Errors
    /// A deadlock, a timeout, a cancellation or the loss of the primary.
    pub async fn acquire(
        &self,
        footprint: &Footprint,
        (until, cancel): (Instant, &Cancel),
        before_waiting: impl FnOnce(),
    ) -> Result<(), ShardError> {
        let claims = &self.core.claims;
        if claims.request(self.number, &footprint.locks) {
            return Ok(());
        }
        before_waiting();
        self.core.draft_rests(self.number);
        let (until, timed_out) = match footprint.timeout.map(|timeout| Instant::now() + timeout) {
            Some(end) if end < until => (end, ShardError::LockTimeout),
            _ => (until, LOCK_WAIT),
        };
        while Instant::now() < until {
            match claims.poll(self.number, self.core.config.limits.transaction_idle)? {
                Some(wakeup) => {
                    wait(wakeup, until.min(Instant::now() + POLL_INTERVAL), cancel).await?
                }
                None => return Ok(()),
            };
        }
        Err(timed_out)
    }
}

/// Returns whether the wakeup came in time.
///
/// # Errors
/// [`ShardError::Canceled`].
pub(crate) async fn wait(
    wakeup: Wakeup,
    until: Instant,
    cancel: &Cancel,
) -> Result<bool, ShardError> {
    tokio::select! {
        biased;
        woken = timeout_at(until.into(), wakeup) => Ok(woken.is_ok()),
        () = cancel.canceled() => Err(ShardError::Canceled),
    }
}
