//! Deletes expired files, and checks that the target still has the current chain.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure};
use rung_repository::{Repository, RepositoryError};
use rung_runtime::Task;

use super::index::{self, Generation, REMOVED, ShardIndex};
use super::marker::Marker;
use super::uploader::Source;
use super::{ExternalUploader, list_shard};

const PARALLEL_DELETES: usize = 8;
const MIN_INTERVAL_MS: u64 = 10_000;
const MAX_INTERVAL_MS: u64 = 6 * 3_600_000;
const RETRY_DELAY_MS: u64 = 60_000;

/// Schedules the passes of one uploader.
#[derive(Default)]
pub struct Retention {
    running: Option<Task<Result<bool, Failure>>>,
    due_ms: u64,
    /// The store's shards at the last pass.
    shards: BTreeSet<u32>,
    pub failure: Option<Failure>,
}

impl Retention {
    /// Starts a pass if one is due. `uploaded` is how far the target should be complete.
    pub fn start_if_due(
        &mut self,
        source: &Source,
        branch: u64,
        uploaded: Marker,
        external: Option<&dyn ExternalUploader>,
    ) {
        let state = source.storage.host.control.state();
        let Some(store) = state.databases.get(&source.record.database) else { return };
        let shards: BTreeSet<u32> = store.shards.keys().copied().collect();
        let has_changed = source.record.shard == 0 && shards != self.shards;
        if self.running.is_some() || (now_ms() < self.due_ms && !has_changed) {
            return;
        }
        let numbers = if source.record.shard == 0 { 0..store.next_shard } else { 0..0 };
        let removed = numbers.filter(|number| !shards.contains(number)).collect();
        let cutoff_ms = uploaded.complete_ms.saturating_sub(source.keep_ms);
        let external = external.map(|external| external.expire(cutoff_ms));
        let pass = Pass {
            source: source.clone(),
            branch,
            sequence: uploaded.sequence,
            removed,
            cutoff_ms,
        };
        self.running = Some(rung_runtime::spawn(pass.run(external)));
        self.due_ms = now_ms() + (source.keep_ms / 4).clamp(MIN_INTERVAL_MS, MAX_INTERVAL_MS);
        self.shards = shards;
    }

    /// Repeats a failed pass at the next opportunity.
    pub fn retry(&mut self) {
        if self.failure.is_some() {
            self.due_ms = 0;
        }
    }

    /// Collects the result of a finished pass. Returns whether it found the chain broken.
    pub async fn found_broken_chain(&mut self) -> bool {
        let Some(task) = self.running.take_if(|task| task.is_finished()) else { return false };
        let result = task.await.unwrap_or_else(|error| {
            Err(Failure::new(Code::Internal, "a retention pass was interrupted").because(error))
        });
        self.failure = result.as_ref().err().cloned();
        if result.is_err() {
            self.due_ms = self.due_ms.min(now_ms() + RETRY_DELAY_MS);
        }
        result == Ok(false)
    }
}

struct Pass {
    source: Source,
    branch: u64,
    sequence: u64,
    /// Shards that were merged away. They have no uploader, so shard 0's cleans up after them.
    removed: BTreeSet<u32>,
    cutoff_ms: u64,
}

impl Pass {
    /// Returns whether the current chain is intact. Nothing is deleted otherwise.
    async fn run(
        self,
        external: Option<BoxFuture<'static, Result<(), Failure>>>,
    ) -> Result<bool, Failure> {
        let Source { folder, record, .. } = &self.source;
        let own = list_shard(folder, record.shard).await?;
        let chain = own.generations.get(&self.branch).and_then(Generation::newest_chain);
        if chain.is_none_or(|chain| chain.last < self.sequence) {
            return Ok(false);
        }
        self.expire_removed_shards().await?;
        self.expire(&folder.folder(&index::shard_folder(record.shard)), &own).await?;
        if let Some(external) = external {
            external.await?;
        }
        Ok(true)
    }

    async fn expire_removed_shards(&self) -> Result<(), Failure> {
        if self.removed.is_empty() {
            return Ok(());
        }
        let store = &self.source.folder;
        for name in store.folders("").await? {
            let number = index::shard_number(&name).filter(|it| self.removed.contains(it));
            let Some(number) = number else { continue };
            let (folder, shard) = (store.folder(&name), list_shard(store, number).await?);
            if shard.files().next().is_none() {
                folder.delete(REMOVED).await.or_else(RepositoryError::ignore_denied)?;
            } else if shard.is_removed {
                self.expire(&folder, &shard).await?;
            } else {
                folder.put(REMOVED, Bytes::new()).await?;
            }
        }
        Ok(())
    }

    async fn expire(&self, folder: &Repository, shard: &ShardIndex) -> Result<(), Failure> {
        let names: Vec<String> =
            shard.expired(self.cutoff_ms).iter().map(|file| file.name.clone()).collect();
        let deletes = stream::iter(names).map(|name| async move { folder.delete(&name).await });
        let deleted = deletes.buffered(PARALLEL_DELETES).try_collect::<()>().await;
        Ok(deleted.or_else(RepositoryError::ignore_denied)?)
    }
}
