//! A read barrier that concurrent reads share.

use std::mem::{replace, take};
use std::pin::pin;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_consensus::{Group, ReadError};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use crate::error::ShardError;

const TIMED_OUT: ShardError = ShardError::TimedOut("waited for the leader's confirmation");
/// So many waiting reads mean that their thread is busy, and are worth waking another one.
const MIN_READS_TO_OFFLOAD: u32 = 4;

/// One barrier runs at a time. A read relies only on one that began after it.
pub(crate) struct SharedBarrier {
    uses_lease: bool,
    /// The shard's own runtime, which serves no clients.
    runtime: Handle,
    state: Mutex<State>,
    finished: Notify,
}

#[derive(Default)]
struct State {
    is_running: bool,
    confirmed: Option<Instant>,
    /// The reads that have arrived since the last barrier began.
    arrivals: u32,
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
    pub fn new(uses_lease: bool, runtime: Handle) -> Self {
        Self { uses_lease, runtime, state: Mutex::default(), finished: Notify::new() }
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
        self.share(since, until, |left| {
            let (group, uses_lease) = (group.clone(), self.uses_lease);
            async move {
                match uses_lease {
                    true => group.leased_barrier(left).await,
                    false => group.freshness_barrier(left).await,
                }
            }
        })
        .await
    }

    async fn share<F>(
        &self,
        since: Instant,
        until: Instant,
        barrier: impl FnOnce(Duration) -> F,
    ) -> Result<(), ShardError>
    where
        F: Future<Output = Result<u64, ReadError>> + Send + 'static,
    {
        let mut is_new = true;
        let (_running, reads) = loop {
            let finished = pin!(self.finished.notified());
            {
                let mut state = self.state.lock();
                if state.confirmed > Some(since) {
                    return Ok(());
                }
                state.arrivals += u32::from(take(&mut is_new));
                if !replace(&mut state.is_running, true) {
                    break (Running(self), take(&mut state.arrivals));
                }
            }
            timeout_at(until.into(), finished).await.map_err(|_| TIMED_OUT)?;
        };
        let began = Instant::now();
        let barrier = barrier(until.saturating_duration_since(began));
        let result = if reads < MIN_READS_TO_OFFLOAD {
            barrier.await
        } else {
            // The set aborts the task if this read is canceled.
            let mut task = JoinSet::new();
            task.spawn_on(barrier, &self.runtime);
            let result = task.join_next().await.and_then(Result::ok);
            result.ok_or_else(|| ShardError::Stopped("its read barrier was aborted".to_owned()))?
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

#[cfg(test)]
mod tests {
    use std::thread;

    use futures_util::FutureExt;
    use futures_util::future::{join_all, join3};
    use tokio::runtime::Builder;
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    fn deadline() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    /// Runs `test` on this thread, with a barrier whose runtime has another.
    fn with_barrier<T>(test: impl AsyncFnOnce(&SharedBarrier) -> T) -> T {
        let other = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let shared = SharedBarrier::new(true, other.handle().clone());
        Builder::new_current_thread().enable_time().build().unwrap().block_on(test(&shared))
    }

    /// Begins a barrier that succeeds when the sender is dropped.
    fn held(shared: &SharedBarrier) -> (oneshot::Sender<u64>, impl Future) {
        let (release, released) = oneshot::channel();
        let read = shared.share(Instant::now(), deadline(), |_| released.map(|_| Ok(0)));
        let mut read = Box::pin(read);
        assert!((&mut read).now_or_never().is_none());
        (release, read)
    }

    #[test]
    fn reads_that_arrive_during_a_barrier_share_the_next_and_many_offload_it() {
        with_barrier(async |shared| {
            for (count, is_offloaded) in [(1, false), (3, false), (4, true), (30, true), (1, false)]
            {
                let (ran, mut threads) = mpsc::unbounded_channel();
                let (release, first) = held(shared);
                let reads = (0..count).map(|_| {
                    let ran = ran.clone();
                    shared.share(Instant::now(), deadline(), |_| async move {
                        ran.send(thread::current().id()).unwrap();
                        Ok(0)
                    })
                });
                let (results, (), _) = join3(join_all(reads), async { drop(release) }, first).await;
                assert!(results.iter().all(Result::is_ok));
                assert_eq!(threads.len(), 1, "{count} reads");
                let is_here = threads.try_recv() == Ok(thread::current().id());
                assert_eq!(is_here, !is_offloaded, "{count} reads");
            }
        });
    }

    #[test]
    fn a_canceled_read_aborts_its_offloaded_barrier_and_confirms_nothing() {
        with_barrier(async |shared| {
            shared.state.lock().arrivals = MIN_READS_TO_OFFLOAD;
            let (mut release, read) = held(shared);
            drop(read);
            timeout_at(deadline().into(), release.closed()).await.unwrap();
            assert_eq!(shared.confirmed(), None);
            shared.share(Instant::now(), deadline(), |_| async { Ok(0) }).await.unwrap();
        });
    }
}
