//! Prepares a file for an append, on the primary.
//!
//! Inline bytes can only be the last extent, so they move into a blob when more must follow. Small
//! blobs are merged at the same time, which bounds their number.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_bucket::{BucketError, Content, FileId};
use tokio::sync::MutexGuard;

use crate::blob::reader::ObjectContent;
use crate::bucket::staged_content;
use crate::meta::{self, Extents};
use crate::protocol::{Mutation, NewContent, Refusal};
use crate::server::read_local;
use crate::state::BucketState;

/// Trailing blobs below one of these sizes are merged when they reach it together. A byte is
/// therefore copied at most once for each size.
const MERGED_BYTES: [u64; 2] = [8 << 20, 256 << 10];
/// A merge is optional, so it must leave time for the append that waits for it.
const MERGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The last extents, if they are due to be merged.
fn mergeable(extents: &Extents) -> Option<Extents> {
    MERGED_BYTES.into_iter().find_map(|target| {
        let mut total = 0;
        let small = extents.blobs.iter().rev().take_while(|blob| {
            total += blob.size;
            blob.size < target && total <= 3 * target
        });
        let blobs = extents.blobs[extents.blobs.len() - small.count()..].to_vec();
        Some(Extents { blobs, inline: extents.inline.clone() }).filter(|it| it.size() >= target)
    })
}

impl BucketState {
    /// The returned guard delays other appends to the file, which would undo the preparation. The
    /// future is boxed because it sends requests while it serves one.
    pub fn prepare_append<'s: 'a, 'a>(
        self: &'s Arc<Self>,
        file: &'a FileId,
        content: &'a NewContent,
    ) -> BoxFuture<'a, Result<MutexGuard<'s, ()>, Refusal>> {
        async move {
            let guard = self.appends[file.version as usize % self.appends.len()].lock().await;
            let (shard, id) = (self.local_shard()?, file.clone());
            if !shard.state().borrow().is_primary() {
                return Ok(guard);
            }
            let found = read_local(&shard, move |db| meta::files::open(db, &id)).await;
            let Some((_, extents)) = found.map_err(Refusal::retry)? else { return Ok(guard) };
            if content.blobs.is_empty() && extents.can_append(content) {
                return Ok(guard);
            }
            if let Some(suffix) = mergeable(&extents) {
                match tokio::time::timeout(MERGE_TIMEOUT, self.compact(file, suffix)).await {
                    Ok(Ok(())) => return Ok(guard),
                    result => tracing::debug!(?result, "appended blobs were not merged"),
                }
            }
            if !extents.can_append(content) {
                match self.compact(file, Extents { blobs: Vec::new(), ..extents }).await {
                    Ok(()) => {}
                    Err(BucketError::DiskFull) => return Err(BucketError::DiskFull.into()),
                    Err(error) => return Err(Refusal::retry(error)),
                }
            }
            Ok(guard)
        }
        .boxed()
    }

    async fn compact(self: &Arc<Self>, file: &FileId, suffix: Extents) -> Result<(), BucketError> {
        let source = ObjectContent { state: Arc::clone(self), extents: suffix.clone() };
        let (size, body) = (suffix.size(), source.read(0..suffix.size()));
        let staged = Box::pin(self.stage_blob(size, body, Mutation::ReserveWrite)).await?;
        let compact =
            |content| Mutation::Compact { file: file.clone(), suffix: suffix.clone(), content };
        self.commit(staged_content(&staged)?, compact).await.map(drop)
    }
}
