//! A read barrier that concurrent reads share.

use std::pin::pin;
use std::time::Instant;

use parking_lot::Mutex;
use rung_consensus::{Group, ReadError};
use tokio::sync::Notify;
use tokio::time::timeout_at;

use crate::error::ShardError;

const TIMED_OUT: ShardError = ShardError::TimedOut("waited for the leader's confirmation");

/// One barrier runs at a time. A read relies only on one that began after it.
pub(crate) struct SharedBarrier {
    uses_lease: bool,
    state: Mutex<State>,
    finished: Notify,
}

#[derive(Default)]
struct State {
    is_running: bool,
    confirmed: Option<Instant>,
}

/// Lets the next barrier begin, also if its read is canceled.
struct Running<'a>(&'a SharedBarrier);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.state.lock().is_running = false;
        self.0.finished.notify_waiters();
    }
}

impl SharedBarrier {
    pub fn new(uses_lease: bool) -> Self {
        Self { uses_lease, state: Mutex::default(), finished: Notify::new() }
    }

    /// When the last successful barrier began. Everything committed by then is applied here.
    pub fn confirmed(&self) -> Option<Instant> {
        self.state.lock().confirmed
    }

    /// Waits until a barrier that began after `since` has succeeded, and runs it if necessary.
    pub async fn wait(
        &self,
        group: &Group,
        since: Instant,
        until: Instant,
    ) -> Result<(), ShardError> {
        let _running = loop {
            let finished = pin!(self.finished.notified());
            {
                let mut state = self.state.lock();
                if state.confirmed > Some(since) {
                    return Ok(());
                }
                if !std::mem::replace(&mut state.is_running, true) {
                    break Running(self);
                }
            }
            timeout_at(until.into(), finished).await.map_err(|_| TIMED_OUT)?;
        };
        let began = Instant::now();
        let left = until.saturating_duration_since(began);
        let result = match self.uses_lease {
            true => group.leased_barrier(left).await,
            false => group.freshness_barrier(left).await,
        };
        result.map_err(|error| match error {
            ReadError::Deadline => TIMED_OUT,
            ReadError::NotLeader { .. } | ReadError::NoQuorum(_) => ShardError::NoQuorum,
            ReadError::Stopped(why) => ShardError::Stopped(why),
        })?;
        self.state.lock().confirmed = Some(began);
        Ok(())
    }
}
