//! Downloads the blobs of a restore within a bounded amount of scratch space.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use rung_files::{Blob, StoredObject};
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use rung_storage::blocking;
use rung_storage::offsite::require_space;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::blob_name;

/// The limit of the downloads in progress. A larger blob is downloaded alone.
const MAX_ACTIVE_MIB: u32 = 256;

pub(super) struct Downloads {
    folder: Repository,
    dir: PathBuf,
    active: Semaphore,
    count: AtomicU64,
}

impl Downloads {
    pub fn new(folder: Repository, dir: PathBuf) -> Self {
        let active = Semaphore::new(MAX_ACTIVE_MIB as usize);
        Self { folder, dir, active, count: AtomicU64::new(0) }
    }

    /// Waits for the space to download an object's blobs one after another.
    pub async fn reserve(&self, object: &StoredObject) -> Option<SemaphorePermit<'_>> {
        let largest = object.blobs().iter().map(|blob| blob.size).max()?;
        let mib = u32::try_from(largest >> 20).unwrap_or(u32::MAX);
        self.active.acquire_many(mib.min(MAX_ACTIVE_MIB)).await.ok()
    }

    /// Returns the blobs of an object that are missing from the target or damaged.
    pub async fn verify(&self, object: &StoredObject) -> Result<Vec<Blob>, Failure> {
        let (_space, mut damaged) = (self.reserve(object).await, Vec::new());
        for &blob in object.blobs() {
            match self.download(blob).await? {
                Some(path) => on_disk(move || fs::remove_file(path)).await?,
                None => damaged.push(blob),
            }
        }
        Ok(damaged)
    }

    /// Opens a blob's file. Its space is freed when the file is closed.
    /// Returns `None` if the blob is missing or damaged.
    pub async fn open(&self, blob: Blob) -> Result<Option<File>, Failure> {
        let Some(path) = self.download(blob).await? else { return Ok(None) };
        on_disk(move || {
            File::open(&path).and_then(|file| fs::remove_file(path).map(|()| Some(file)))
        })
        .await
    }

    async fn download(&self, blob: Blob) -> Result<Option<PathBuf>, Failure> {
        let active_mib = u64::from(MAX_ACTIVE_MIB) - self.active.available_permits() as u64;
        let (dir, bytes) = (self.dir.clone(), blob.file_size().max(active_mib << 20));
        blocking(move || require_space(&dir, bytes)).await?;
        // Objects may share a blob.
        let path =
            self.dir.join(format!("download-{}", self.count.fetch_add(1, Ordering::Relaxed)));
        match self.folder.get_file(&blob_name(blob.id), &path).await {
            Ok(()) => {}
            Err(error) if error.is_damage() => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        let downloaded = path.clone();
        let size = on_disk(move || fs::metadata(downloaded)).await?.len();
        Ok((size == blob.file_size()).then_some(path))
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let failed =
        |error| Failure::new(Code::DiskFailed, "a downloaded blob cannot be used").because(error);
    blocking(move || work().map_err(failed)).await
}
