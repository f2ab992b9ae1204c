//! The state of one mount, which all of its requests share.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use fuser::{Errno, FileAttr};
use parking_lot::{Mutex, MutexGuard};
use rung_bucket::{Bucket, BucketError, LEASE_DURATION};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, RwLock};
use tracing::{Instrument, Span};

use crate::Report;
use crate::blocks::BlockCache;
use crate::inodes::Inodes;
use crate::listing::Listings;
use crate::locks::Locks;
use crate::scratch::ScratchSpace;

const TICK: Duration = Duration::from_secs(LEASE_DURATION.as_secs() / 5);
const MAX_REPORTS_PER_TICK: usize = 10;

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
    pub locks: Locks,
    pub span: Span,
    inodes: Mutex<Inodes>,
    report: Report,
    reports_in_tick: AtomicUsize,
}

impl Volume {
    pub fn new(
        bucket: Arc<dyn Bucket>,
        prefix: String,
        owner: (u32, u32),
        scratch: PathBuf,
        runtime: Handle,
        report: Report,
    ) -> Self {
        Self {
            inodes: Mutex::new(Inodes::new(&prefix)),
            names: RwLock::default(),
            scratch: Arc::new(ScratchSpace::new(scratch)),
            blocks: BlockCache::new(runtime.clone()),
            listings: Listings::default(),
            locks: Locks::default(),
            span: tracing::info_span!("shared_directory", prefix),
            reports_in_tick: AtomicUsize::new(0),
            report,
            bucket,
            prefix,
            owner,
            runtime,
        }
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        #[allow(clippy::disallowed_methods, reason = "a data plane, whose state is in the volume")]
        self.runtime.spawn(task.instrument(self.span.clone()));
    }

    /// Drives background uploads and lease renewals until the directory is unmounted.
    pub async fn tick(volume: Weak<Self>) {
        loop {
            tokio::time::sleep(TICK).await;
            let Some(volume) = volume.upgrade() else { return };
            volume.reports_in_tick.store(0, Ordering::Relaxed);
            volume.upload_overdue();
            // A renewal that is stuck must not delay the next one.
            Arc::clone(&volume).spawn(async move { volume.renew_lease().await });
        }
    }

    /// Reports a failure to the operator.
    pub fn report(&self, key: &str, problem: fmt::Arguments<'_>) {
        if self.reports_in_tick.fetch_add(1, Ordering::Relaxed) < MAX_REPORTS_PER_TICK {
            let (report, message) = (Arc::clone(&self.report), format!("{key:?} {problem}"));
            tracing::warn!("{message}");
            self.runtime.spawn_blocking(move || report(message));
        }
    }

    pub fn report_file(&self, ino: u64, problem: fmt::Arguments<'_>) {
        let key = self.inodes().get(ino).map(|inode| inode.last_key.clone());
        self.report(&key.unwrap_or_default(), problem);
    }

    pub fn inodes(&self) -> MutexGuard<'_, Inodes> {
        self.inodes.lock()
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
