//! Stores the changes of a file in the bucket.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fuser::Errno;
use rung_bucket::{BucketError, FileId, FileWrite, Opened};

use crate::changes::Kind;
use crate::inodes::{Open, Place};
use crate::metadata::Metadata;
use crate::volume::{Result, Volume, errno};

const APPEND_DELAY: Duration = Duration::from_secs(4);
/// Most new files are closed before this, and are then visible only when they are complete.
const NEW_FILE_DELAY: Duration = Duration::from_secs(20);
/// A larger new file that is edited in place would be uploaded whole again and again.
const MAX_REPEATED_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// The app has finished its changes.
    Sync,
    /// The app may be in the middle of a change, and receives an error with its next `fsync`.
    Background,
}

impl Open {
    /// When the changes are uploaded even though the file is still open.
    fn background_delay(&self) -> Option<Duration> {
        match self.changes.as_ref().filter(|it| it.rejected.is_none())?.kind {
            Kind::Append => Some(APPEND_DELAY),
            Kind::Extend => Some(NEW_FILE_DELAY),
            Kind::Edit if self.is_new && self.stored_size <= MAX_REPEATED_BYTES => {
                Some(NEW_FILE_DELAY)
            }
            Kind::Rewrite if self.is_new && self.stored_size == 0 => Some(NEW_FILE_DELAY),
            Kind::Edit | Kind::Rewrite => None,
        }
    }
}

impl Volume {
    /// Starts the background uploads that are due.
    pub fn upload_overdue(self: &Arc<Self>) {
        let mut inodes = self.inodes();
        for (ino, open) in inodes.open_files() {
            let (Some(delay), Some(changes)) = (open.background_delay(), &mut open.changes) else {
                continue;
            };
            if changes.since.elapsed() < delay || std::mem::replace(&mut open.is_queued, true) {
                continue;
            }
            changes.since = Instant::now();
            let volume = Arc::clone(self);
            self.spawn(async move {
                // The upload reports its own failure.
                let _ = volume.upload_queued(ino).await;
            });
        }
    }

    async fn upload_queued(&self, ino: u64) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        self.inodes().get(ino)?.open()?.is_queued = false;
        // A rewrite may have begun in the meantime.
        if self.inodes().get(ino)?.open()?.background_delay().is_none() {
            return Ok(());
        }
        self.upload(ino, Trigger::Background).await
    }

    /// Uploads the file if it has changed. The caller holds the inode's lock.
    pub async fn upload(&self, ino: u64, trigger: Trigger) -> Result<()> {
        let pending = self.inodes().get(ino)?.changes().map(|it| (it.kind, it.rejected));
        let kind = match pending {
            None => return Ok(()),
            Some((_, Some(error))) => return Err(error),
            Some((kind, None)) => kind,
        };
        let Err(error) = Box::pin(self.store(ino, kind, trigger)).await? else { return Ok(()) };
        if error == BucketError::NoSuchKey && self.is_superseded(ino, kind).await? {
            if let Some(changes) = self.inodes().get(ino)?.changes_mut() {
                changes.is_superseded = true;
            }
            return Ok(());
        }
        let (code, cause) = match error {
            BucketError::PreconditionFailed if kind == Kind::Rewrite => {
                // Another client has filled the new file. The rewrite wins when it is finished.
                self.inodes().get(ino)?.open()?.is_new = false;
                return Ok(());
            }
            BucketError::PreconditionFailed => {
                (Errno::ESTALE, "another instance has changed it; use flock or O_APPEND".to_owned())
            }
            BucketError::NoSuchKey => {
                (Errno::ESTALE, "another instance has deleted or replaced it".to_owned())
            }
            _ => (errno(error.clone()), error.to_string()),
        };
        self.report_file(ino, format_args!("could not be uploaded: {cause}"));
        let mut inodes = self.inodes();
        inodes.mark_incomplete(ino);
        let inode = inodes.get(ino)?;
        match (kind, error) {
            // A second attempt could append the bytes twice. Later appends are independent.
            (Kind::Append, BucketError::OutcomeUnknown | BucketError::NoSuchKey) => {
                inode.reject(code);
                inode.revert();
            }
            (Kind::Append, BucketError::PreconditionFailed) => {}
            (
                _,
                BucketError::PreconditionFailed
                | BucketError::NoSuchKey
                | BucketError::LeaseRevoked,
            ) => inode.reject(code),
            _ => {}
        }
        Err(code)
    }

    /// Whether the changes of a file that no longer exists are obsolete rather than lost: the app
    /// has deleted it here, or a rename has won against a rewrite.
    async fn is_superseded(&self, ino: u64, kind: Kind) -> Result<bool> {
        let is_known = self.inodes().get(ino)?.changes().is_some_and(|it| it.is_superseded);
        if is_known || matches!(self.inodes().get(ino)?.place, Place::Unlinked) {
            return Ok(true);
        }
        let key = self.inodes().get(ino)?.last_key.clone();
        Ok(kind == Kind::Rewrite && matches!(self.bucket.head(&key).await, Ok(Some(_))))
    }

    pub async fn file_id(&self, ino: u64) -> Result<Option<FileId>> {
        let (version, key, is_linked) = {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            (inode.metadata.version, inode.last_key.clone(), inode.key().is_ok())
        };
        let version = match version {
            None if is_linked => self.bucket.head(&key).await.map_err(errno)?.map(|it| it.version),
            known => known,
        };
        Ok(version.map(|version| FileId { version, key }))
    }

    async fn store(&self, ino: u64, kind: Kind, trigger: Trigger) -> Result<BucketResult<()>> {
        let Some(file) = self.file_id(ino).await? else { return Ok(Err(BucketError::NoSuchKey)) };
        let (mut write, size, body, is_linked) = {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            let (metadata, is_linked) = (inode.metadata.clone(), inode.key().is_ok());
            let has_mode = inode.changes().is_some_and(|it| it.has_mode);
            let is_conditional = match kind {
                Kind::Append => false,
                Kind::Extend | Kind::Edit => true,
                Kind::Rewrite => trigger == Trigger::Background,
            };
            let write = FileWrite {
                file,
                appends: kind <= Kind::Extend,
                attributes: metadata.changed_attributes(has_mode, true),
                expected_etag: is_conditional.then(|| metadata.etag.unwrap_or_default()),
                lease: None,
            };
            let open = inode.open()?;
            let start = if write.appends { open.stored_size } else { 0 };
            let body = open.scratch.clone().ok_or(Errno::EIO)?.stream(start..metadata.size);
            (write, metadata.size - start, body, is_linked)
        };
        let stored = async {
            if !is_linked {
                self.bucket.open_file(write.file.clone()).await?.ok_or(BucketError::NoSuchKey)?;
            }
            let staged = self.bucket.stage_write(size, body).await?;
            let _names = self.names.read().await;
            write.lease = self.locks.fence(write.file.version, kind)?;
            let opened = self.bucket.write_file(write, Some(staged)).await?;
            self.adopt(ino, opened, kind >= Kind::Edit);
            Ok(())
        };
        Ok(stored.await)
    }

    /// Makes an open inode show a newer state of its file. The caller holds the inode's lock and
    /// [`Volume::names`].
    pub fn adopt(&self, ino: u64, (object, content): Opened, scratch_matches: bool) {
        let metadata = Metadata::of(&object);
        let mut inodes = self.inodes();
        if let Ok(Some(open)) = inodes.get(ino).map(|it| it.open.as_mut()) {
            self.blocks.remove(open.cache_key);
            self.free(open.scratch.take_if(|_| !scratch_matches));
        }
        inodes.update(ino, object.key, metadata, content);
    }
}

type BucketResult<T> = std::result::Result<T, BucketError>;
