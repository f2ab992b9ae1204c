//! Opening, reading, writing and uploading files.

use std::sync::{Arc, Weak};
use std::time::SystemTime;

use bytes::Bytes;
use fuser::{Errno, FileType};
use futures_util::StreamExt;
use rung_bucket::{BucketError, Condition, NewObject};

use crate::inodes::{Place, Version};
use crate::metadata::Metadata;
use crate::scratch::Scratch;
use crate::volume::{Result, Volume, errno};

/// Whether a handle with these flags can change the file.
pub(crate) fn is_writer(flags: i32) -> bool {
    flags & libc::O_ACCMODE != libc::O_RDONLY
}

impl Volume {
    /// Opens the version that the preceding lookup found.
    pub async fn open(&self, ino: u64, flags: i32) -> Result<()> {
        match self.stat(ino)?.kind {
            FileType::RegularFile => {}
            FileType::Directory => return Err(Errno::EISDIR),
            _ => return Err(Errno::ESTALE),
        }
        let (is_writer, truncates) = (is_writer(flags), flags & libc::O_TRUNC != 0);
        if truncates && !is_writer {
            self.truncate_closed(ino, 0).await?;
        }
        self.add_handle(ino, is_writer).await?;
        if truncates
            && is_writer
            && let Err(error) = self.truncate(ino, 0).await
        {
            self.release(ino, is_writer).await;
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
        if inode.metadata.etag != Metadata::of(&object).etag {
            return Err(Errno::ESTALE);
        }
        let version = Arc::new(Version { attributes: object.attributes, content: Some(content) });
        inode.version = Arc::downgrade(&version);
        inodes.add_handle(ino, is_writer).map(drop)
    }

    /// The size of an open file, and where its bytes are.
    fn source(&self, ino: u64) -> Result<(u64, Arc<Version>, Option<Arc<Scratch>>)> {
        let mut inodes = self.inodes();
        let inode = inodes.get(ino)?;
        let (size, open) = (inode.metadata.size, inode.open()?);
        Ok((size, Arc::clone(&open.version), open.scratch.clone()))
    }

    pub async fn read(&self, ino: u64, offset: u64, length: u32) -> Result<Bytes> {
        let (size, version, scratch) = self.source(ino)?;
        let range = offset..offset.saturating_add(length.into()).min(size);
        match (scratch, &version.content) {
            _ if range.is_empty() => Ok(Bytes::new()),
            (Some(scratch), _) => scratch.read(range).await,
            (None, Some(content)) => self.blocks.read(ino, content, size, range).await,
            (None, None) => Err(Errno::EIO),
        }
    }

    pub async fn write(&self, ino: u64, offset: u64, data: Bytes) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        let end = offset.saturating_add(data.len() as u64);
        let scratch = self.load_scratch(ino, u64::MAX).await?;
        scratch.write(offset, data).await?;
        self.mark_dirty(ino, scratch, |size| size.max(end))
    }

    /// Truncates a file that is open for writing.
    pub async fn truncate(&self, ino: u64, size: u64) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        let scratch = self.load_scratch(ino, size).await?;
        scratch.resize(size).await?;
        self.mark_dirty(ino, scratch, |_| size)
    }

    /// Truncates a file by its path. No `close` follows, so the result is uploaded at once.
    pub async fn truncate_closed(&self, ino: u64, size: u64) -> Result<()> {
        self.add_handle(ino, true).await?;
        let result = async {
            self.truncate(ino, size).await?;
            self.flush(ino).await
        };
        let result = result.await;
        self.release(ino, true).await;
        result
    }

    fn mark_dirty(
        &self,
        ino: u64,
        scratch: Arc<Scratch>,
        size: impl FnOnce(u64) -> u64,
    ) -> Result<()> {
        let mut inodes = self.inodes();
        let inode = inodes.get(ino)?;
        let open = inode.open()?;
        (open.scratch, open.has_failed) = (Some(scratch), false);
        inode.metadata.size = size(inode.metadata.size);
        inode.metadata.modified = SystemTime::now();
        (inode.is_dirty, inode.version) = (true, Weak::new());
        Ok(())
    }

    /// The file's scratch file, or a new one with at most `max_bytes` of the stored content.
    async fn load_scratch(&self, ino: u64, max_bytes: u64) -> Result<Arc<Scratch>> {
        let (size, version, scratch) = self.source(ino)?;
        if let Some(scratch) = scratch {
            return Ok(scratch);
        }
        let (size, mut offset) = (size.min(max_bytes), 0);
        let scratch = self.scratch.create(size).await?;
        if let Some(content) = version.content.as_ref().filter(|_| size > 0) {
            let mut chunks = content.read(0..size);
            while let Some(chunk) = chunks.next().await {
                let chunk = chunk.map_err(errno)?;
                let length = chunk.len() as u64;
                scratch.write(offset, chunk).await?;
                offset += length;
            }
        }
        if offset == size { Ok(scratch) } else { Err(Errno::EIO) }
    }

    /// Uploads the file if it has changed.
    pub async fn flush(&self, ino: u64) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        let result = self.upload(ino).await;
        self.inodes().get(ino)?.open()?.has_failed = result.is_err();
        result
    }

    /// Uploads an open file's changes, so that its new name never has an earlier or empty version.
    /// Unlike [`Self::flush`], a failure leaves the changes visible, so that a retry finds them.
    pub async fn flush_before_rename(&self, ino: u64) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        if self.inodes().get(ino)?.open.is_none() {
            return Ok(());
        }
        self.upload(ino).await?;
        if let Some(open) = &mut self.inodes().get(ino)?.open {
            open.has_failed = false;
        }
        Ok(())
    }

    /// The key for the file's changes, unless there are none or the app has deleted the file.
    fn upload_key(&self, ino: u64) -> Result<Option<String>> {
        let mut inodes = self.inodes();
        let inode = inodes.get(ino)?;
        match &inode.place {
            Place::Key(key) if inode.is_dirty => Ok(Some(key.clone())),
            Place::Lost if inode.is_dirty => Err(Errno::ESTALE),
            _ => Ok(None),
        }
    }

    /// The caller holds the inode's lock.
    async fn upload(&self, ino: u64) -> Result<()> {
        if self.upload_key(ino)?.is_none() {
            return Ok(());
        }
        let (size, version, scratch) = self.source(ino)?;
        let body = scratch.ok_or(Errno::EIO)?.stream(size);
        let staged = self.bucket.stage(size, body).await.map_err(errno)?;
        // The file may have been renamed or deleted during the transfer.
        let _names = self.names.read().await;
        let Some(key) = self.upload_key(ino)? else { return Ok(()) };
        let mut attributes = version.attributes.clone();
        attributes.retain(|name, _| !name.contains("checksum") && !name.contains("md5"));
        let attributes = self.inodes().get(ino)?.metadata.to_attributes(attributes);
        let object = NewObject { attributes, condition: Condition::Present, ..NewObject::new(key) };
        let stored = self.bucket.put(object, staged).await.map_err(|error| match error {
            BucketError::PreconditionFailed | BucketError::NoSuchKey => Errno::ESTALE,
            error => errno(error),
        })?;
        let mut inodes = self.inodes();
        let inode = inodes.get(ino)?;
        (inode.is_dirty, inode.metadata.etag) = (false, Some(stored.etag));
        inode.mark_stored();
        Ok(())
    }

    /// Closes a handle. Writes through a memory mapping may have arrived after its last flush.
    pub async fn release(&self, ino: u64, is_writer: bool) {
        let _lock = if is_writer { self.lock_inode(ino).await.ok() } else { None };
        let has_failed = self.inodes().get(ino).and_then(|it| it.open().map(|it| it.has_failed));
        // A process that exits with open files never sees the error.
        if is_writer && (has_failed != Ok(false) || self.upload(ino).await.is_err()) {
            let key = self.upload_key(ino).ok().flatten();
            tracing::warn!(key, "a closed file in a shared directory could not be uploaded");
        }
        let closed = self.inodes().remove_handle(ino, is_writer);
        let Some(closed) = closed else { return };
        self.blocks.remove(ino);
        if let Some(scratch) = closed.scratch {
            // Freeing a large file's blocks takes a while.
            self.runtime.spawn_blocking(move || drop(scratch));
        }
    }
}
