//! The actor that maintains the blobs of one local replica: repair, scrub and garbage collection.

mod backlog;
mod collect;
mod scrub;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rung_api::soft::BucketStatus;
use rung_bucket::BucketError;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_shard::{ReadLevel, Shard};
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::Instant;

use crate::blob::reader::FetchError;
use crate::meta::{self, Counters, StoredBlob};
use crate::server::{read_at, read_local};
use crate::state::BucketState;
use backlog::Backlog;
use collect::Collector;
pub(crate) use collect::release;

const SCAN_PAGE: usize = 1000;
const MAX_FETCHES: usize = 4;
/// A new blob may be in transit for one to two such periods before it counts as missing.
const GRACE: Duration = Duration::from_secs(2);
/// The longest pause between two checks of the free disk space, and after a failed scrub.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn supervised(
    state: Arc<BucketState>,
    shard: Shard,
) -> (watch::Receiver<BucketStatus>, ChildSpec) {
    let (status, receiver) =
        watch::channel(BucketStatus { app: state.app.clone(), ..BucketStatus::default() });
    let runtime = state.node.config.runtime.clone();
    let actor = ChildSpec::actor(format!("bucket:{}", state.app), move |cx| ReplicaActor {
        state: Arc::clone(&state),
        shard: shard.clone(),
        status: status.clone(),
        exclusive: None,
        counters: Counters::default(),
        scanned: 0,
        horizon: None,
        backlog: Backlog::default(),
        collector: Box::default(),
        last_collection: Instant::now(),
        active_since: Instant::now(),
        scan_timer: cx.timer(|| Message::Scan),
        collect_timer: cx.timer(|| Message::Collect),
        scrub_timer: cx.timer(|| Message::Scrub),
        problems: Problems::default(),
    });
    (receiver, actor.on(runtime).never_give_up())
}

enum Message {
    Scan,
    /// An idle bucket has changed.
    Changed,
    Fetched(StoredBlob, Result<bool, FetchError>),
    Collect,
    /// Returns the collector, and whether a collection was due.
    Collected(Box<Collector>, Result<bool, BucketError>),
    Scrub,
    /// The pause before the next step.
    Scrubbed(Result<Duration, BucketError>),
}

#[derive(Default)]
struct Problems {
    scan: Option<String>,
    fetch: Option<String>,
    collect: Option<String>,
}

/// Separates the blobs that this node should have from those that may be in transit.
struct Horizon {
    /// The newest blob of the first linearizable read.
    initial: u64,
    current: u64,
    next: u64,
    since: Instant,
}

struct ReplicaActor {
    state: Arc<BucketState>,
    shard: Shard,
    status: watch::Sender<BucketStatus>,
    exclusive: Option<OwnedMutexGuard<()>>,
    counters: Counters,
    /// Every blob up to this sequence number is on disk or in the backlog.
    scanned: u64,
    /// Unset until the replica has caught up with the primary once.
    horizon: Option<Horizon>,
    backlog: Backlog,
    collector: Box<Collector>,
    last_collection: Instant,
    active_since: Instant,
    scan_timer: Timer,
    collect_timer: Timer,
    scrub_timer: Timer,
    problems: Problems,
}

impl Actor for ReplicaActor {
    type Message = Message;

    const INTERRUPTIBLE: bool = true;

    async fn started(&mut self, cx: &Context<Message>) -> TaskResult {
        self.exclusive = Some(Arc::clone(&self.state.maintenance).lock_owned().await);
        let state = Arc::clone(&self.state);
        cx.spawn(async move { collect::count_files(&state).await });
        self.collect_timer.set(self.poll_interval());
        self.scrub_timer.set(self.state.limits().scrub_interval.min(POLL_INTERVAL));
        cx.notify(Message::Scan);
        Ok(())
    }

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Scan => {
                let mut commits = self.shard.settled();
                let scanned = self.scan().await;
                let interval = self.state.limits().repair_interval;
                match scanned {
                    Ok(true) => self.scan_timer.set(Duration::ZERO),
                    Ok(false) if self.is_idle() => {
                        let state = Arc::clone(&self.state);
                        cx.pipe(async move {
                            tokio::select! {
                                _ = commits.changed() => {}
                                () = state.store.changed.notified() => {}
                            }
                            Message::Changed
                        });
                    }
                    _ => self.scan_timer.set(interval),
                }
                self.problems.scan = scanned.err().map(|error| error.to_string());
            }
            Message::Changed => {
                self.active_since = Instant::now();
                self.scan_timer.set(self.state.limits().repair_interval / 2);
            }
            Message::Fetched(stored, result) => self.fetched(stored, result).await,
            Message::Collect => {
                let (state, shard) = (Arc::clone(&self.state), self.shard.clone());
                let is_due = self.last_collection.elapsed() >= state.limits().collect_interval;
                let mut collector = std::mem::take(&mut self.collector);
                cx.pipe(async move {
                    let result = collector.run(&state, &shard, is_due).await;
                    Message::Collected(collector, result)
                });
            }
            Message::Collected(collector, result) => self.collected(collector, result),
            Message::Scrub => {
                let (state, shard) = (Arc::clone(&self.state), self.shard.clone());
                cx.pipe(async move { Message::Scrubbed(scrub::step(&state, &shard).await) });
            }
            Message::Scrubbed(result) => self.scrub_timer.set(result.unwrap_or_else(|error| {
                tracing::warn!(%error, "the scrub of a bucket failed and will be retried");
                POLL_INTERVAL
            })),
        }
        self.start_fetches(cx);
        self.publish();
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<Message>) {
        self.status.send_modify(|status| status.complete_through = None);
    }
}

impl ReplicaActor {
    /// Whether further scans would find nothing until the bucket changes.
    fn is_idle(&self) -> bool {
        self.active_since.elapsed() >= GRACE
            && self.backlog.len() == 0
            && self.horizon.as_ref().is_some_and(|horizon| horizon.current >= self.counters.newest)
            && self.state.store.receiving.lock().is_empty()
    }

    fn poll_interval(&self) -> Duration {
        self.state.limits().collect_interval.min(POLL_INTERVAL)
    }

    async fn advance_horizon(&mut self) {
        let since = Instant::now();
        match &mut self.horizon {
            Some(horizon) if horizon.since.elapsed() < GRACE => {}
            Some(horizon) => {
                let next = self.counters.newest.max(horizon.next);
                *horizon = Horizon { current: horizon.next, next, since, ..*horizon };
            }
            None => {
                let read = read_at(&self.shard, ReadLevel::Linearizable, GRACE, meta::counters);
                // Without a quorum the replica still repairs what it knows of.
                let initial = read.await.ok().map(|counters| counters.newest);
                self.horizon = initial.map(|initial| Horizon {
                    initial,
                    current: initial,
                    next: initial,
                    since,
                });
            }
        }
    }

    /// Adds missing blobs to the backlog: those of the next page, and those that reads have
    /// reported. Returns whether another page is waiting.
    async fn scan(&mut self) -> Result<bool, BucketError> {
        self.advance_horizon().await;
        let after = self.scanned;
        let max = if self.backlog.is_full() { 0 } else { SCAN_PAGE };
        let (counters, page) = read_local(&self.shard, move |db| {
            Ok((meta::counters(db)?, meta::blobs::stored(db, after, max)?))
        })
        .await?;
        let through = match page.last() {
            _ if page.len() < max => counters.newest,
            Some(last) => last.sequence,
            None => after,
        };
        let more = page.len() == SCAN_PAGE;
        if !page.is_empty() {
            let missing = self.state.with_store(move |store| {
                Ok(page.into_iter().filter(|stored| !store.has(stored.blob)).collect::<Vec<_>>())
            });
            let missing = missing.await.map_err(FetchError::from)?;
            missing.into_iter().for_each(|stored| self.backlog.add(stored));
        }
        (self.counters, self.scanned) = (counters, through);
        for blob in self.state.store.suspects() {
            if self.backlog.contains(blob.id) {
                continue;
            }
            match read_local(&self.shard, move |db| meta::blobs::sequence(db, blob.id)).await? {
                Some(Some(sequence)) => self.backlog.add(StoredBlob { blob, sequence }),
                // It is garbage, or a later scan will find it.
                _ => self.state.store.clear_suspect(blob.id),
            }
        }
        Ok(more)
    }

    fn start_fetches(&mut self, cx: &Context<Message>) {
        while self.backlog.fetching() < MAX_FETCHES {
            let Some(stored) = self.backlog.start_next(Instant::now()) else { return };
            if self.state.store.is_receiving(stored.blob.id) {
                self.backlog.postpone(stored, self.state.limits().repair_interval);
                continue;
            }
            let (state, group) = (Arc::clone(&self.state), self.shard.group().clone());
            cx.pipe(async move {
                let started = tokio::time::Instant::now();
                let result = Box::pin(state.fetch(stored.blob)).await;
                if matches!(result, Ok(true)) {
                    // The concurrent fetches share the limit.
                    group.pace_copy(started, stored.blob.size * MAX_FETCHES as u64).await;
                }
                Message::Fetched(stored, result)
            });
        }
    }

    async fn fetched(&mut self, stored: StoredBlob, result: Result<bool, FetchError>) {
        let error = match result {
            Ok(copied) => {
                self.status.send_modify(|status| status.repaired += u64::from(copied));
                return self.backlog.remove(stored);
            }
            Err(error) => error,
        };
        let id = stored.blob.id;
        if read_local(&self.shard, move |db| meta::blobs::sequence(db, id)).await == Ok(None) {
            self.state.store.clear_suspect(id);
            return self.backlog.remove(stored);
        }
        let is_lost = matches!(error, FetchError::Lost(_));
        if self.backlog.failed(stored, is_lost, self.state.limits().repair_interval) {
            tracing::error!(blob = %id, "a blob is missing or damaged on every reachable node");
        }
        self.problems.fetch = Some(error.to_string());
    }

    fn collected(&mut self, collector: Box<Collector>, result: Result<bool, BucketError>) {
        self.collect_timer.set(self.poll_interval());
        self.collector = collector;
        if result == Ok(true) {
            self.last_collection = Instant::now();
        }
        if let files @ 1.. = std::mem::take(&mut self.collector.deleted) {
            self.status.send_modify(|status| status.collected += files);
        }
        self.problems.collect =
            result.err().map(|error| format!("garbage collection failed: {error}"));
    }

    fn publish(&mut self) {
        if self.backlog.len() == 0 {
            self.problems.fetch = None;
        }
        let Problems { scan, fetch, collect } = &self.problems;
        let (usage, before) = (*self.state.store.usage.lock(), self.status.borrow().clone());
        let pending = self.backlog.first_pending().map_or(u64::MAX, |sequence| sequence - 1);
        let horizon = self.horizon.as_ref();
        let in_transit = horizon.map_or(0, |horizon| self.backlog.pending_after(horizon.current));
        let is_checked = horizon.is_some_and(|horizon| self.scanned >= horizon.initial);
        let partial = self.state.store.partial_bytes.load(Relaxed);
        let status = BucketStatus {
            objects: self.counters.objects,
            bytes: self.counters.bytes,
            blobs: usage.iter().map(|folder| folder.files).sum(),
            blob_bytes: usage.iter().map(|folder| folder.bytes).sum::<u64>() + partial,
            missing: (self.backlog.len() - in_transit) as u64,
            unavailable: self.backlog.lost() as u64,
            complete_through: is_checked.then_some(self.scanned.min(pending)),
            newest: self.counters.newest,
            damaged: self.state.store.damaged.load(Relaxed),
            problem: scan.as_ref().or(fetch.as_ref()).or(collect.as_ref()).cloned(),
            ..before.clone()
        };
        if status != before {
            self.status.send_replace(status);
        }
    }
}
