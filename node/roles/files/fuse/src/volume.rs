//! The state of one mount, which all of its requests share.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fuser::{Errno, FileAttr};
use rung_bucket::{Bucket, BucketError};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, RwLock};

use crate::blocks::BlockCache;
use crate::inodes::Inodes;
use crate::listing::Listings;
use crate::scratch::ScratchSpace;

pub(crate) type Result<T> = std::result::Result<T, Errno>;

pub(crate) struct Volume {
    pub bucket: Arc<dyn Bucket>,
    pub prefix: String,
    pub owner: (u32, u32),
    pub runtime: Handle,
    /// Held exclusively while keys are renamed or deleted, and shared while a key is used. It is
    /// never held while a file's bytes are transferred, and is taken after an inode's lock.
    pub names: RwLock<()>,
    pub scratch: Arc<ScratchSpace>,
    pub blocks: BlockCache,
    pub listings: Listings,
    inodes: Mutex<Inodes>,
}

impl Volume {
    pub fn new(
        bucket: Arc<dyn Bucket>,
        prefix: String,
        owner: (u32, u32),
        scratch: PathBuf,
        runtime: Handle,
    ) -> Self {
        Self {
            inodes: Mutex::new(Inodes::new(&prefix)),
            names: RwLock::default(),
            scratch: Arc::new(ScratchSpace::new(scratch)),
            blocks: BlockCache::new(runtime.clone()),
            listings: Listings::default(),
            bucket,
            prefix,
            owner,
            runtime,
        }
    }

    pub fn inodes(&self) -> MutexGuard<'_, Inodes> {
        lock(&self.inodes)
    }

    /// Excludes other changes to an inode's content and attributes.
    pub async fn lock_inode(&self, ino: u64) -> Result<OwnedMutexGuard<()>> {
        let lock = Arc::clone(&self.inodes().get(ino)?.lock);
        Ok(lock.lock_owned().await)
    }

    /// The attributes as of the last lookup, with this mount's changes since then.
    pub fn stat(&self, ino: u64) -> Result<FileAttr> {
        let mut inodes = self.inodes();
        let inode = inodes.get(ino)?;
        Ok(inode.metadata.to_stat(ino, self.owner, inode.key().is_ok()))
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Logs the errors whose cause `EIO` would hide.
pub(crate) fn errno(error: BucketError) -> Errno {
    match error {
        BucketError::NoSuchKey => Errno::ENOENT,
        BucketError::PreconditionFailed => Errno::EEXIST,
        BucketError::NotEmpty => Errno::ENOTEMPTY,
        BucketError::TooLarge => Errno::EFBIG,
        BucketError::InvalidKey => Errno::ENAMETOOLONG,
        BucketError::QuotaExceeded(_) => Errno::EDQUOT,
        BucketError::DiskFull => Errno::ENOSPC,
        error => {
            tracing::warn!(%error, "a request in a shared directory failed");
            Errno::EIO
        }
    }
}
