//! Opening, reading and closing files.

use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, FileType};

use crate::changes::{Kind, Operation};
use crate::handle::Handle;
use crate::inodes::Version;
use crate::scratch::Scratch;
use crate::upload::Trigger;
use crate::volume::{Result, Volume, errno};

impl Volume {
    /// Opens the version that the preceding lookup found.
    pub async fn open(&self, ino: u64, handle: Handle, truncates: bool) -> Result<()> {
        match self.stat(ino)?.kind {
            FileType::RegularFile => {}
            FileType::Directory => return Err(Errno::EISDIR),
            _ => return Err(Errno::ESTALE),
        }
        if truncates && !handle.is_writer() {
            self.truncate_closed(ino, 0).await?;
        }
        self.add_handle(ino, handle.is_writer()).await?;
        if truncates
            && handle.is_writer()
            && let Err(error) = self.change(ino, handle, Operation::Truncate(0)).await
        {
            self.release(ino, handle).await;
            return Err(error);
        }
        Ok(())
    }

    async fn add_handle(&self, ino: u64, is_writer: bool) -> Result<()> {
        if self.inodes().add_handle(ino, is_writer)? {
            return Ok(());
        }
        let _lock = self.lock_inode(ino).await?;
        let _names = self.names.read().await;
        let key = self.inodes().get(ino)?.key()?.to_owned();
        let (object, content) =
            self.bucket.open(&key).await.map_err(errno)?.ok_or(Errno::ESTALE)?;
        let mut inodes = self.inodes();
        let inode = inodes.get(ino)?;
        if inode.metadata.etag != Some(object.etag) {
            return Err(Errno::ESTALE);
        }
        let version = Arc::new(Version { content: Some(content) });
        inode.version = Arc::downgrade(&version);
        inodes.add_handle(ino, is_writer).map(drop)
    }

    /// Reads stored bytes up to the start of the scratch file, and the rest from that file.
    pub async fn read(&self, ino: u64, offset: u64, length: u32) -> Result<Bytes> {
        let (size, stored_size, cache_key, version, scratch) = {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            let (size, open) = (inode.metadata.size, inode.open()?);
            (
                size,
                open.stored_size,
                open.cache_key,
                Arc::clone(&open.version),
                open.scratch.clone(),
            )
        };
        let end = offset.saturating_add(length.into()).min(size).max(offset);
        let split = scratch.as_ref().map_or(end, |it| it.start.clamp(offset, end));
        let stored = match &version.content {
            _ if split == offset => Bytes::new(),
            Some(content) => {
                self.blocks.read(cache_key, content, stored_size, offset..split).await?
            }
            None => return Err(Errno::EIO),
        };
        let Some(scratch) = scratch.filter(|_| split < end) else { return Ok(stored) };
        let changed = scratch.read(split..end).await?;
        Ok(if stored.is_empty() { changed } else { [stored, changed].concat().into() })
    }

    /// Truncates a file by its path. No `close` follows, so the result is uploaded at once.
    pub async fn truncate_closed(&self, ino: u64, size: u64) -> Result<()> {
        self.add_handle(ino, true).await?;
        let result = async {
            self.change(ino, Handle::INTERNAL, Operation::Truncate(size)).await?;
            self.sync(ino, Handle::INTERNAL).await
        };
        let result = result.await;
        self.release(ino, Handle::INTERNAL).await;
        result
    }

    /// Uploads the file if it has changed.
    pub async fn sync(&self, ino: u64, handle: Handle) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        self.sync_locked(ino, handle).await
    }

    async fn sync_locked(&self, ino: u64, handle: Handle) -> Result<()> {
        let result = self.upload(ino, Trigger::Sync).await;
        let mut inodes = self.inodes();
        let open = inodes.get(ino)?.open()?;
        open.is_new &= open.stored_size == 0;
        if let Some(changes) = &mut open.changes {
            changes.has_failed = result.is_err();
        }
        open.unreported.remove(&handle).map_or(result, Err)
    }

    /// Fails once if changes of this handle were rejected.
    pub fn take_error(&self, ino: u64, handle: Handle) -> Result<()> {
        self.inodes().get(ino)?.open()?.unreported.remove(&handle).map_or(Ok(()), Err)
    }

    /// Handles a `close` by the thread `closer`, which must not upload an unfinished rewrite.
    pub async fn flush(&self, ino: u64, handle: Handle, closer: u32) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        let (pending, name, is_empty) = {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            let name = inode.last_key.rsplit('/').next().unwrap_or_default().to_owned();
            let pending = inode.changes().map(|it| (it.kind, it.authors.contains(&handle)));
            (pending, name, inode.metadata.size == 0)
        };
        let is_unfinished = match pending {
            Some((_, false)) => true,
            Some((Kind::Rewrite, true)) => handle.outlives_close(closer, name, is_empty).await,
            _ => false,
        };
        if is_unfinished {
            self.take_error(ino, handle)
        } else {
            self.sync_locked(ino, handle).await
        }
    }

    /// Uploads an open file's changes, so that its new name never has an earlier or empty version.
    /// Unlike [`Self::sync`], a failure leaves the changes visible, so that a retry finds them.
    pub async fn flush_before_rename(&self, ino: u64) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        self.upload(ino, Trigger::Sync).await
    }

    /// Closes a handle. Writes through a memory mapping may have arrived after its last flush.
    pub async fn release(&self, ino: u64, handle: Handle) {
        let _lock = if handle.is_writer() { self.lock_inode(ino).await.ok() } else { None };
        let is_pending = self.inodes().get(ino).is_ok_and(|inode| {
            inode.changes().is_some_and(|it| !it.has_failed && it.authors.first() == Some(&handle))
        });
        if is_pending {
            // The app cannot receive an error any more. The upload reports it.
            let _ = self.sync_locked(ino, handle).await;
        }
        let closed = self.inodes().remove_handle(ino, handle);
        let Some(closed) = closed else { return };
        self.blocks.remove(closed.cache_key);
        self.free(closed.scratch);
    }

    /// Freeing a large file's blocks takes a while.
    pub fn free(&self, scratch: Option<Arc<Scratch>>) {
        if let Some(scratch) = scratch {
            self.runtime.spawn_blocking(move || drop(scratch));
        }
    }
}
