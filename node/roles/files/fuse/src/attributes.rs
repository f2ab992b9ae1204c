//! `chmod`, `utimens` and `truncate`. A `chown` that the kernel permits has no effect.

use std::time::SystemTime;

use bytes::Bytes;
use fuser::{Errno, FileType};
use rung_bucket::{BucketError, FileId, FileWrite, NewObject};

use crate::changes::Operation;
use crate::handle::Handle;
use crate::inodes::ROOT;
use crate::metadata::Metadata;
use crate::volume::{Result, Volume, errno};

/// How often a change is tried while other clients change the same object.
const ATTEMPTS: usize = 8;

pub(crate) struct Change {
    pub mode: Option<u32>,
    pub size: Option<u64>,
    pub modified: Option<SystemTime>,
    /// The request's handle, if it is open for writing.
    pub writer: Option<Handle>,
}

impl Change {
    fn apply(&self, mut metadata: Metadata) -> Metadata {
        if let Some(mode) = self.mode {
            metadata.set_mode(mode);
        }
        metadata.modified = self.modified.unwrap_or(metadata.modified);
        metadata
    }
}

impl Volume {
    pub async fn set_attributes(&self, ino: u64, change: Change) -> Result<()> {
        match (change.size, change.writer) {
            (Some(size), Some(handle)) => {
                self.change(ino, handle, Operation::Truncate(size)).await?
            }
            (Some(size), None) => self.truncate_closed(ino, size).await?,
            (None, _) => {}
        }
        if change.mode.is_none() && change.modified.is_none() {
            return Ok(());
        }
        let _lock = self.lock_inode(ino).await?;
        let _names = self.names.read().await;
        let (key, known) = {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            // The attributes of a changed file are uploaded with it.
            if let Some(changes) = inode.changes_mut() {
                changes.has_mode |= change.mode.is_some();
            }
            let key = inode.key().ok().filter(|_| inode.changes().is_none() && ino != ROOT);
            (key.map(str::to_owned), inode.metadata.clone())
        };
        if let Some(key) = key {
            self.store_attributes(&key, &known, &change).await?;
        }
        let mut inodes = self.inodes();
        let inode = inodes.get(ino)?;
        inode.metadata = change.apply(inode.metadata.clone());
        inode.mark_stored();
        Ok(())
    }

    /// Does nothing if another client has replaced or deleted the file in the meantime.
    async fn store_attributes(&self, key: &str, known: &Metadata, change: &Change) -> Result<()> {
        let is_directory = known.kind == FileType::Directory;
        if let Some(version) = known.version
            && !is_directory
        {
            let (has_mode, has_time) = (change.mode.is_some(), change.modified.is_some());
            let attributes = change.apply(known.clone()).changed_attributes(has_mode, has_time);
            let write = FileWrite::append(FileId { version, key: key.to_owned() }, attributes);
            return match self.bucket.write_file(write, None).await {
                Ok(_) | Err(BucketError::NoSuchKey) => Ok(()),
                Err(error) => Err(errno(error)),
            };
        }
        for _ in 0..ATTEMPTS {
            let object = match self.bucket.head(key).await.map_err(errno)? {
                Some(object) if is_directory || known.etag.as_ref() == Some(&object.etag) => object,
                None if is_directory && known.etag.is_none() => {
                    match self.put_new(key, &change.apply(known.clone()), Bytes::new()).await {
                        Err(Errno::EEXIST) => continue,
                        marker => return marker.map(drop),
                    }
                }
                _ => return Ok(()),
            };
            let stored = Metadata::of(&object);
            let changed = change.apply(stored.clone());
            if changed == stored {
                return Ok(());
            }
            let attributes = changed.to_attributes(object.attributes);
            let copy = NewObject { attributes, etag: Some(object.etag), ..NewObject::new(key) };
            match self.bucket.copy(key, object.version, copy).await {
                Err(BucketError::PreconditionFailed | BucketError::NoSuchKey) => {}
                copied => return copied.map(drop).map_err(errno),
            }
        }
        Err(Errno::EBUSY)
    }
}
