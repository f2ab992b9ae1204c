//! Downloads the blobs of a restore within a bounded amount of scratch space.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use rung_files::{Blob, StoredObject};
use rung_proto::{Code, Failure};
use rung_repository::{Repository, RepositoryError};
use rung_storage::blocking;
use rung_storage::offsite::require_space;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::blob_name;

/// The limit of the downloads in progress. A larger blob is downloaded alone.
const MAX_ACTIVE_MIB: u32 = 256;
/// Verified blobs up to this total stay on disk, which saves their second download.
const MAX_CACHE_BYTES: u64 = 256 << 20;

pub(super) struct Downloads {
    folder: Repository,
    dir: PathBuf,
    /// The ids of the blobs that the uploader has recorded as lost.
    lost: BTreeSet<String>,
    active: Semaphore,
    cache_free: AtomicU64,
    count: AtomicU64,
}

impl Downloads {
    pub fn new(folder: Repository, dir: PathBuf, lost: BTreeSet<String>) -> Self {
        let (active, cache_free) =
            (Semaphore::new(MAX_ACTIVE_MIB as usize), MAX_CACHE_BYTES.into());
        Self { folder, dir, lost, active, cache_free, count: AtomicU64::new(0) }
    }

    /// Whether the target lacks a blob of the object because the cluster had lost it.
    pub async fn is_lost(&self, object: &StoredObject) -> Result<bool, Failure> {
        for blob in object.blobs() {
            if !self.lost.contains(&blob.id.to_string()) {
                continue;
            }
            // It may have returned with a node, and been uploaded later.
            match self.folder.get(&blob_name(blob.id), 0).await {
                Err(error) if error.is_not_found() => return Ok(true),
                Ok(_) | Err(RepositoryError::TooLarge { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }

    /// Waits for the space to download an object's blobs one after another.
    pub async fn reserve(&self, object: &StoredObject) -> Option<SemaphorePermit<'_>> {
        let largest = object.blobs().iter().map(|blob| blob.size).max()?;
        let mib = u32::try_from(largest >> 20).unwrap_or(u32::MAX);
        self.active.acquire_many(mib.min(MAX_ACTIVE_MIB)).await.ok()
    }

    /// Checks that all blobs of an object are in the target and authentic. A lost object is
    /// only logged.
    pub async fn verify(&self, object: &StoredObject) -> Result<(), Failure> {
        if self.is_lost(object).await? {
            let key = &object.object.key;
            tracing::error!(?key, "the restore skips an object that was lost before its backup");
            return Ok(());
        }
        let _space = self.reserve(object).await;
        for &blob in object.blobs() {
            let (path, cached) = (self.download(object, blob).await?, self.cached(blob));
            let take = |free: u64| free.checked_sub(blob.file_size());
            let fits = self.cache_free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
            on_disk(
                move || if fits.is_ok() { fs::rename(path, cached) } else { fs::remove_file(path) },
            )
            .await?;
        }
        Ok(())
    }

    /// Opens a blob's file. Its space is freed when the file is closed.
    pub async fn open(&self, object: &StoredObject, blob: Blob) -> Result<File, Failure> {
        let cached = self.cached(blob);
        if let Ok(file) = on_disk(move || File::open(cached)).await {
            return Ok(file);
        }
        let path = self.download(object, blob).await?;
        on_disk(move || File::open(&path).and_then(|file| fs::remove_file(path).map(|()| file)))
            .await
    }

    fn cached(&self, blob: Blob) -> PathBuf {
        self.dir.join(format!("blob-{}", blob.id))
    }

    async fn download(&self, object: &StoredObject, blob: Blob) -> Result<PathBuf, Failure> {
        let what = format!("the backup cannot restore the object {:?}", object.object.key);
        let active_mib = u64::from(MAX_ACTIVE_MIB) - self.active.available_permits() as u64;
        let (dir, bytes) = (self.dir.clone(), blob.file_size().max(active_mib << 20));
        blocking(move || require_space(&dir, bytes)).await?;
        // Objects may share a blob.
        let path =
            self.dir.join(format!("download-{}", self.count.fetch_add(1, Ordering::Relaxed)));
        match self.folder.get_file(&blob_name(blob.id), &path).await {
            Ok(()) => {}
            Err(error) if error.is_not_found() => {
                return Err(Failure::new(Code::DataCorrupt, what)
                    .because(format!("its blob {} is not in the target", blob.id))
                    .next("restore a time at which that version of the object did not exist"));
            }
            Err(error) => return Err(error.into()),
        }
        let downloaded = path.clone();
        if on_disk(move || fs::metadata(downloaded)).await?.len() != blob.file_size() {
            let why = format!("its blob {} has the wrong size", blob.id);
            return Err(Failure::new(Code::DataCorrupt, what).because(why));
        }
        Ok(path)
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let failed =
        |error| Failure::new(Code::DiskFailed, "a downloaded blob cannot be used").because(error);
    blocking(move || work().map_err(failed)).await
}
