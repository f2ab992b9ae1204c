//! What off-site backups and restores need from a running bucket.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use rung_bucket::{BucketError, NewObject, Object};

use crate::blob::format::{Blob, BlobId, frame_data};
use crate::blob::transfer::is_absent;
use crate::bucket::staged_content;
use crate::files::Files;
use crate::meta::{self, StoredBlob};
use crate::protocol::{Mutation, NewContent, Query, Response, expect_response};
use crate::server::{self, read_local};
use crate::snapshot::{StoredObject, read_error};

impl Files {
    /// Up to `max` blobs of the local replica with sequence numbers above `after`, in ascending
    /// order. This includes unreferenced blobs until they are collected.
    pub async fn stored_blobs(
        &self,
        app: &str,
        after: u64,
        max: usize,
    ) -> Result<Vec<StoredBlob>, BucketError> {
        let shard = self.state(app).await?.local_shard()?;
        read_local(&shard, move |db| meta::blobs::stored(db, after, max)).await
    }

    /// The highest sequence number that the local replica has given a blob.
    pub async fn newest_sequence(&self, app: &str) -> Result<u64, BucketError> {
        let shard = self.state(app).await?.local_shard()?;
        read_local(&shard, |db| Ok(meta::counters(db)?.newest)).await
    }

    /// The local replica's record of [`Self::set_offsite_through`].
    pub async fn offsite_through(&self, app: &str) -> Result<u64, BucketError> {
        let shard = self.state(app).await?.local_shard()?;
        read_local(&shard, |db| Ok(meta::counters(db)?.offsite)).await
    }

    /// The stored blobs whose ids begin with a byte, including all that were committed before
    /// the call. It needs a local replica.
    pub async fn blobs_with_prefix(
        &self,
        app: &str,
        prefix: u8,
    ) -> Result<Vec<StoredBlob>, BucketError> {
        let state = self.state(app).await?;
        let shard = state.local_shard()?;
        // A linearizable read brings the replica up to date.
        server::read(&shard, Query::Rows(Vec::new()), state.limits().request_timeout).await?;
        read_local(&shard, move |db| meta::blobs::with_prefix(db, prefix)).await
    }

    /// Verifies the local file of a blob and returns its path. A missing or damaged file is
    /// fetched first. Fails with [`BucketError::Damaged`] if no reachable node has the blob.
    pub async fn verified_blob(&self, app: &str, blob: Blob) -> Result<PathBuf, BucketError> {
        let state = self.state(app).await?;
        match state.verify_local(blob, None).await {
            Ok(()) => {}
            Err(error) if is_absent(&error) => drop(state.fetch(blob).await?),
            Err(error) => return Err(BucketError::Unavailable(error.to_string())),
        }
        Ok(state.store.path(blob.id))
    }

    /// Records in the replicated metadata that blobs up to `sequence` are off site. While
    /// [`crate::BucketSettings::offsite`] is set, later blobs are collected only if disk space is
    /// low. The value starts at zero and may decrease. Each call is a write to the store.
    pub async fn set_offsite_through(&self, app: &str, sequence: u64) -> Result<(), BucketError> {
        self.state(app).await?.mutate(Mutation::SetOffsiteThrough(sequence)).await?;
        Ok(())
    }

    /// Writes an object of a snapshot, of any size, with its ETag, time and attributes. `locate`
    /// returns the path of each of its blob files.
    pub async fn import(
        &self,
        app: &str,
        stored: &StoredObject,
        locate: impl Fn(BlobId) -> PathBuf,
    ) -> Result<Object, BucketError> {
        let node = &self.state(app).await?.node;
        let open = |blob: Blob| {
            let path = locate(blob.id);
            async move {
                let file = node.blocking(move || File::open(path)).await;
                file.map_err(|error| read_error(blob, &error))
            }
        };
        self.import_from(app, stored, open).await
    }

    /// Like [`Files::import`], but opens one blob at a time, so that the caller can download each
    /// when it is needed.
    pub async fn import_from<E: From<BucketError>, F: Future<Output = Result<File, E>>>(
        &self,
        app: &str,
        stored: &StoredObject,
        open: impl Fn(Blob) -> F,
    ) -> Result<Object, E> {
        let state = self.state(app).await?;
        let mut content = NewContent { blobs: Vec::new(), inline: stored.extents.inline.clone() };
        // Dropping a handle before the commit would release its blob.
        let mut handles = Vec::new();
        for &blob in stored.blobs() {
            let (file, node) = (Arc::new(open(blob).await?), &state.node);
            let body = stream::iter(0..blob.frames()).then(move |index| {
                let file = Arc::clone(&file);
                async move {
                    let frame = node.blocking(move || blob.read_frame(&file, index)).await;
                    frame.map(|frame| frame_data(&frame)).map_err(|error| read_error(blob, &error))
                }
            });
            // Appends produce blobs that `stage` would return as inline bytes.
            // Shared directories can exceed the quota, and their backup must still fit.
            let staged =
                Box::pin(state.stage_blob(blob.size, body.boxed(), Mutation::ReserveWrite)).await?;
            content.blobs.extend(staged_content(&staged)?.blobs);
            handles.push(staged);
        }
        let Object { key, etag, modified_ms, attributes, .. } = stored.object.clone();
        let (etag, modified_ms) = (Some(etag), Some(modified_ms));
        let new = NewObject { attributes, etag, modified_ms, ..NewObject::new(key) };
        let response =
            state.commit(content, |content| Mutation::Import(new.clone(), content)).await?;
        Ok(expect_response!(response, Response::Object(object) => object)?)
    }
}
