//! One replica of an app's key space, which follows the log or leads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rung_api::backlog::{Layout, Sample};
use rung_api::soft::RedisStatus;
use rung_heap::StoreSize;
use rung_journal::{JournalError, Limits, Writer};
use rung_resp::State;
use rung_runtime::ChildSpec;
use rung_shard::{Shard, ShardError};
use tokio::sync::watch;
use tracing::Instrument;

use crate::ReplicaError;
use crate::backlog::{BacklogError, Database};
use crate::follower::Follower;
use crate::leader::Leader;
use crate::primary::Primary;
use crate::term::Term;

const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The same for a log that cannot be applied, which is loaded again each time.
const DAMAGE_RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    pub app: String,
    /// The memory that the keys may use.
    pub limit: usize,
    /// The secret seed of the key index. With the same seed, a `SCAN` cursor survives a failover.
    pub seed: u64,
    pub journal: Limits,
}

/// A handle. The replica runs while its [`Replica::actor`] does.
#[derive(Clone)]
pub struct Replica(Arc<Inner>);

struct Inner {
    config: ReplicaConfig,
    shard: Shard,
    limit: AtomicUsize,
    format: AtomicU32,
    term: watch::Sender<Option<Arc<Term>>>,
    status: Mutex<RedisStatus>,
    size: StoreSize,
}

/// Closes a term when dropped, also if the actor is stopped or panics.
struct Leading<'a>(&'a Replica, &'a Term);

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        self.0.0.term.send_replace(None);
        self.1.close();
    }
}

impl Replica {
    pub fn new(shard: Shard, config: ReplicaConfig) -> Self {
        let status = RedisStatus { app: config.app.clone(), loading: true, ..Default::default() };
        let (limit, status) = (AtomicUsize::new(config.limit), Mutex::new(status));
        let (format, term) = (AtomicU32::new(0), watch::Sender::new(None));
        let size = StoreSize::default();
        Self(Arc::new(Inner { config, shard, limit, format, term, status, size }))
    }

    /// After a crash, it loads the log again.
    pub fn actor(&self) -> ChildSpec {
        let replica = self.clone();
        let run =
            ChildSpec::task(format!("keyspace:{}", self.0.config.app), move |mut shutdown| {
                let replica = replica.clone();
                let span = tracing::info_span!("keyspace", app = replica.0.config.app);
                async move {
                    tokio::select! {
                        () = shutdown.requested() => {}
                        () = Box::pin(replica.run()).instrument(span) => {}
                    }
                    Ok(())
                }
            });
        run.never_give_up()
    }

    pub fn shard(&self) -> &Shard {
        &self.0.shard
    }

    /// Changes the memory limit. Keys above a lower limit are retained.
    pub fn set_limit(&self, limit: usize) {
        self.0.limit.store(limit, Ordering::Relaxed);
    }

    /// Sets the cluster's format, which determines whether a term can be handed over.
    pub fn set_format(&self, format: u32) {
        self.0.format.store(format, Ordering::Relaxed);
    }

    pub(crate) fn format(&self) -> u32 {
        self.0.format.load(Ordering::Relaxed)
    }

    /// It does not wait for a command that is running.
    pub fn status(&self) -> RedisStatus {
        self.0.status.lock().clone()
    }

    /// Counts a worker's jobs, if this replica is the primary. Blocks while a command runs.
    pub fn backlog(
        &self,
        worker: &str,
        database: u8,
        layout: &Layout,
        now_ms: u64,
    ) -> Option<Result<Sample, BacklogError>> {
        let term = self.0.term.borrow().clone()?;
        term.primary.access(|State { store, .. }| {
            Database { store, number: database, now_ms }.measure(worker, layout)
        })
    }

    pub(crate) fn limit(&self) -> usize {
        self.0.limit.load(Ordering::Relaxed)
    }

    pub(crate) fn report(&self, change: impl FnOnce(&mut RedisStatus)) {
        let mut status = self.0.status.lock();
        change(&mut status);
        self.0.size.set(status.bytes as usize);
    }

    /// Waits until this replica executes commands.
    pub(crate) async fn term(&self) -> Option<Arc<Term>> {
        self.0.term.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }

    async fn run(&self) {
        let (mut state, mut settled) = (self.shard().state(), self.shard().settled());
        let mut follower = None;
        loop {
            let is_primary = state.borrow_and_update().is_primary();
            settled.mark_unchanged();
            let mut result = self.catch_up(&mut follower).await;
            if result.is_ok() && is_primary {
                result = self.lead(&mut follower).await;
            }
            match result {
                Ok(()) if is_primary => tokio::time::sleep(RETRY_DELAY).await,
                Ok(()) => tokio::select! {
                    _ = state.changed() => {}
                    _ = settled.changed() => {}
                },
                Err(ReplicaError::Journal(
                    error @ (JournalError::Shard(_) | JournalError::Fenced),
                )) => {
                    tracing::debug!(%error, "the log is unavailable");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::error!(%error, "the keys will be loaded again");
                    self.report(|status| status.problem = Some(error.to_string()));
                    follower = None;
                    let is_damage = !matches!(error, ReplicaError::Panicked);
                    tokio::time::sleep(if is_damage { DAMAGE_RETRY_DELAY } else { RETRY_DELAY })
                        .await;
                }
            }
        }
    }

    async fn catch_up(&self, follower: &mut Option<Follower>) -> Result<(), ReplicaError> {
        let follower =
            follower.get_or_insert_with(|| Follower::new(self.shard(), self.0.config.seed));
        loop {
            let is_current = follower.advance().await?;
            self.report(|status| {
                (status.primary, status.loading) = (false, !is_current);
                (status.clients, status.commands) = (0, 0);
                status.keys = (0..16).map(|database| follower.store.len(database) as u64).sum();
                status.bytes = follower.store.live_memory() as u64;
                status.log_bytes = follower.reader.stored_bytes();
                status.problem = status.problem.take().filter(|_| !is_current);
            });
            if is_current {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }

    /// Leaves `follower` empty unless its memory still matches the log.
    async fn lead(&self, follower: &mut Option<Follower>) -> Result<(), ReplicaError> {
        let Some(current) = follower else { return Ok(()) };
        // A term that began during a handover would take the subscribers of the next primary.
        let mut tenant = self.shard().tenant().await;
        if !self.shard().state().borrow().is_primary() {
            return Ok(());
        }
        let new_writer = || Writer::new(&current.reader, rand::random(), self.0.config.journal);
        let mut writer = new_writer();
        // An empty record fences the previous primary, and proves that none of its is missing.
        writer.start_append(&[], None);
        match writer.finish().await {
            Err(JournalError::Shard(ShardError::DiskFull)) => {
                writer = new_writer();
                writer.start_confirm();
                writer.finish().await?;
            }
            claimed => claimed?,
        }
        let Some(Follower { store, receipts, scripts, pubsub, .. }) = follower.take() else {
            return Ok(());
        };
        let primary = Primary::new(&self.0.config.app, store, scripts.sources());
        let term = Arc::new(Term::new(primary, receipts, self.shard().activity().clone()));
        let mut leader = Leader::new(self, &term, writer, (scripts, pubsub));
        let leading = Leading(self, &term);
        self.0.term.send_replace(Some(Arc::clone(&term)));
        tracing::info!("this replica is the primary");
        let hand_over = async {
            tenant.evicted().await;
            self.0.term.send_replace(None);
            term.end().await;
            std::future::pending().await
        };
        let result = tokio::select! {
            biased;
            result = leader.run() => result,
            never = hand_over => never,
        };
        drop(leading);
        *follower = leader.into_follower();
        let reason = result.as_ref().err().map(tracing::field::display);
        tracing::info!(reason, reloads = follower.is_none(), "this replica has stepped down");
        result
    }
}
