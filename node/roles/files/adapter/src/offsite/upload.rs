//! Uploads a bucket's blobs in the order of their sequence numbers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use rung_bucket::BucketError;
use rung_files::{Blob, Files};
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use rung_storage::offsite::{ExternalData, ExternalSource, ExternalUploader};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{app_of, audit, blob_name, bucket_failure, read_record, write_record};

const PROGRESS: &str = "blob-progress.json";
const PAGE: usize = 1000;
pub(super) const PARALLEL_UPLOADS: usize = 4;
/// How often a long upload saves its progress for a successor.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
const MAX_LOST: usize = 1000;

pub(super) struct Blobs(pub Files);

impl ExternalData for Blobs {
    fn uploader(&self, source: ExternalSource) -> Box<dyn ExternalUploader> {
        let bucket = BucketBackup {
            files: self.0.clone(),
            app: app_of(&source.store).to_owned(),
            folder: source.folder,
            keep_ms: source.keep_ms,
            progress: watch::Sender::default(),
        };
        Box::new(BlobUploader { bucket: Arc::new(bucket), saved: None, announced: None })
    }
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    /// Every blob up to this sequence number is in the target, or lost.
    pub through: u64,
    /// Ids of blobs that no replica could provide.
    pub lost: BTreeSet<String>,
}

/// What the uploader shares with its audits.
pub(super) struct BucketBackup {
    pub files: Files,
    pub app: String,
    pub folder: Repository,
    pub keep_ms: u64,
    pub progress: watch::Sender<Progress>,
}

impl BucketBackup {
    /// Uploads a blob. A lost one is recorded and skipped.
    pub async fn upload(&self, blob: Blob) -> Result<(), Failure> {
        match self.files.verified_blob(&self.app, blob).await {
            Ok(path) => Ok(self.folder.put_file(&blob_name(blob.id), &path).await?),
            Err(BucketError::Damaged(why)) => {
                tracing::error!(app = self.app, why, "a lost blob cannot be backed up");
                self.progress.send_modify(|progress| {
                    if progress.lost.len() < MAX_LOST {
                        progress.lost.insert(blob.id.to_string());
                    }
                });
                Ok(())
            }
            Err(error) => Err(bucket_failure(error)),
        }
    }
}

struct BlobUploader {
    bucket: Arc<BucketBackup>,
    /// The progress in the target. `None` until it has been read.
    saved: Option<Progress>,
    /// The sequence number that the bucket knows to be off site.
    announced: Option<u64>,
}

impl BlobUploader {
    async fn upload_new_blobs(&mut self) -> Result<(), Failure> {
        let bucket = Arc::clone(&self.bucket);
        if self.saved.is_none() {
            let saved: Progress = read_record(&bucket.folder, PROGRESS).await?;
            // A bucket that was reverted to a snapshot gives the later numbers to other blobs.
            let known = bucket.files.offsite_through(&bucket.app).await.map_err(bucket_failure)?;
            let through = saved.through.min(known);
            bucket.progress.send_replace(Progress { through, ..saved.clone() });
            self.saved = Some(saved);
        }
        // Later blobs wait for the next call, so that a busy bucket does not starve its metadata.
        let newest = bucket.files.newest_sequence(&bucket.app).await.map_err(bucket_failure)?;
        let mut next_save = Instant::now() + SAVE_INTERVAL;
        loop {
            let through = bucket.progress.borrow().through;
            let page = bucket.files.stored_blobs(&bucket.app, through, PAGE).await;
            let mut page = page.map_err(bucket_failure)?;
            page.retain(|stored| stored.sequence <= newest);
            if page.is_empty() {
                return self.save().await;
            }
            let uploads = stream::iter(page).map(|stored| {
                let bucket = Arc::clone(&bucket);
                // A task, so that it continues while the progress is saved.
                rung_runtime::spawn(async move {
                    bucket.upload(stored.blob).await.map(|()| stored.sequence)
                })
            });
            let mut uploads = uploads.buffered(PARALLEL_UPLOADS);
            while let Some(uploaded) = uploads.next().await {
                let sequence = uploaded.map_err(|error| {
                    Failure::new(Code::Internal, "the upload of a blob ended early").because(error)
                })??;
                bucket.progress.send_modify(|progress| progress.through = sequence);
                if next_save <= Instant::now() {
                    self.save().await?;
                    next_save = Instant::now() + SAVE_INTERVAL;
                }
            }
        }
    }

    /// Records the progress in the target, and lets the bucket collect the uploaded blobs.
    async fn save(&mut self) -> Result<(), Failure> {
        let BucketBackup { files, app, folder, progress, .. } = &*self.bucket;
        let progress = progress.borrow().clone();
        let through = progress.through;
        if self.saved.as_ref() != Some(&progress) {
            write_record(folder, PROGRESS, &progress).await?;
            self.saved = Some(progress);
        }
        if self.announced != Some(through) {
            // A bucket that accepts no writes must still be backed up.
            match files.set_offsite_through(app, through).await {
                Ok(()) => self.announced = Some(through),
                Err(error) => tracing::debug!(%error, "the bucket retains its uploaded blobs"),
            }
        }
        Ok(())
    }
}

impl ExternalUploader for BlobUploader {
    fn upload(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.upload_new_blobs().boxed()
    }

    fn expire(&self, cutoff_ms: u64) -> BoxFuture<'static, Result<(), Failure>> {
        audit::run_if_due(Arc::clone(&self.bucket), cutoff_ms).boxed()
    }

    fn warning(&self) -> Option<Failure> {
        let progress = self.bucket.progress.borrow();
        let (example, count) = (progress.lost.first()?, progress.lost.len());
        let failure = Failure::new(Code::DataCorrupt, "the backup lacks blobs that were lost")
            .because(format!("no replica has {count} of them, such as {example}"))
            .next("delete or replace the objects that cannot be read; a restore skips them");
        Some(failure)
    }
}
