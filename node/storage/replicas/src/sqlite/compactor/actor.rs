//! The actor that compacts a primary whose file is mostly free pages.
//!
//! It decides from the file alone, so a new primary continues the work of its predecessor.

use std::time::{Duration, Instant};

use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_shard::{FileUsage, Shard};

use super::{CompactionError, Compactor};
use crate::local::replicas::Storage;

const MIN_FREE_BYTES: u64 = 16 << 20;
/// The time between two samples of a file that changes. An idle one is not sampled.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a compaction that failed or freed nothing.
const BACKOFF: Duration = Duration::from_secs(600);
/// Checkpoints cancel long reads, so a compaction waits for this many samples while reads run.
const MAX_POSTPONEMENTS: u32 = 600;

pub(crate) fn spec(storage: &Storage, shard: &Shard) -> ChildSpec {
    let (storage, shard) = (storage.clone(), shard.clone());
    let create = move |cx: &Context<Message>| {
        cx.notify(Message::Changed);
        CompactorActor {
            storage: storage.clone(),
            shard: shard.clone(),
            timer: cx.timer(|| Message::Tick),
            sample: FileUsage::default(),
            postponements: 0,
            running: None,
        }
    };
    ChildSpec::actor("compactor", create).never_give_up()
}

enum Message {
    /// The replica has a new role, or has committed as the primary.
    Changed,
    Tick,
}

struct CompactorActor {
    storage: Storage,
    shard: Shard,
    timer: Timer,
    /// The last one. None is taken during a compaction.
    sample: FileUsage,
    postponements: u32,
    running: Option<Compactor>,
}

impl Actor for CompactorActor {
    type Message = Message;

    /// Each step is a commit of its own.
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        let (mut role, mut commits) = (self.shard.state(), self.shard.settled());
        let is_primary = role.borrow().is_primary();
        let pause = match (message, self.running.take()) {
            _ if !is_primary => None,
            (Message::Changed, _) => Some(INTERVAL),
            (Message::Tick, None) => self.check().await,
            (Message::Tick, Some(compactor)) => Some(self.compact(compactor).await),
        };
        match pause {
            Some(pause) => self.timer.set(pause),
            None => drop(cx.pipe(async move {
                tokio::select! {
                    _ = role.changed() => {}
                    _ = commits.changed(), if is_primary => {}
                }
                Message::Changed
            })),
        }
        Ok(())
    }
}

impl CompactorActor {
    async fn usage(&self) -> Option<FileUsage> {
        let shard = self.shard.clone();
        tokio::task::spawn_blocking(move || shard.file_usage()).await.ok()?
    }

    /// Starts a compaction if one is due. Returns `None` if only a commit can make one due.
    async fn check(&mut self) -> Option<Duration> {
        let Some(usage) = self.usage().await else { return Some(INTERVAL) };
        let previous = std::mem::replace(&mut self.sample, usage);
        if !is_mostly_free(usage) {
            return None;
        }
        if !is_steady(previous, usage) || self.is_being_rewritten() {
            return Some(INTERVAL);
        }
        if self.shard.status().reading > 0 && self.postponements < MAX_POSTPONEMENTS {
            self.postponements += 1;
            return Some(INTERVAL);
        }
        (self.running, self.postponements) = (Some(Compactor::default()), 0);
        Some(Duration::ZERO)
    }

    /// Whether a restore or a move of rows is at work. The latter ends with its own compaction.
    fn is_being_rewritten(&self) -> bool {
        let Some(replica) = self.storage.replica(self.shard.group().id()) else { return true };
        let (host, name) = (&self.storage.host, &replica.record.database);
        let (state, mine) = (host.control.state(), host.soft.mine());
        let mut shards = mine.shards.iter().filter(|it| it.database == *name);
        state.databases.get(name).is_none_or(|store| store.is_inactive())
            || shards.any(|it| it.misplaced > 0 || it.is_compacting)
    }

    /// Continues a compaction, and returns the pause before the next tick.
    async fn compact(&mut self, mut compactor: Compactor) -> Duration {
        let (shard, had_failed) = (&self.shard, compactor.has_failed());
        let result = compactor.run(&self.storage, shard, Instant::now() + INTERVAL).await;
        if let Err(error) = &result
            && compactor.has_failed()
            && !had_failed
        {
            tracing::warn!(?shard, %error, "cannot compact a store; it will be retried");
        }
        let pause = match result {
            Ok(true) => {
                let before = self.sample.used + self.sample.free;
                let after = self.usage().await.map(|it| it.used + it.free);
                tracing::info!(?shard, before, after, "compacted a store");
                return if after >= Some(before) { BACKOFF } else { INTERVAL };
            }
            Ok(false) => Duration::ZERO,
            Err(CompactionError::Step(_)) if compactor.has_failed() => return BACKOFF,
            Err(_) => INTERVAL,
        };
        self.running = Some(compactor);
        pause
    }
}

/// A compaction then moves fewer pages than deletions have freed.
fn is_mostly_free(usage: FileUsage) -> bool {
    usage.free > usage.used.max(MIN_FREE_BYTES)
}

/// False while writes would reuse the free pages within minutes, or deletions are still freeing
/// the pages that a compaction would move.
fn is_steady(previous: FileUsage, usage: FileUsage) -> bool {
    previous.free.abs_diff(usage.free) <= usage.free / 256
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_dense_and_quickly_changing_files_are_left_alone() {
        let mib = |used: u64, free: u64| FileUsage { used: used << 20, free: free << 20 };
        assert_eq!(
            [mib(1, 10), mib(600, 500), mib(400, 500)].map(is_mostly_free),
            [false, false, true]
        );
        let steady = [480, 499, 520].map(|free| is_steady(mib(900 - free, free), mib(400, 500)));
        assert_eq!(steady, [false, true, false]);
    }
}
