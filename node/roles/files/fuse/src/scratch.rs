//! Anonymous local files that hold the content of files while they are written.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use fuser::Errno;
use futures_util::{StreamExt, stream};
use rung_bucket::{Body, BucketError, MAX_PART_BYTES};
use rustix::fs::StatVfs;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::volume::Result;

/// Each is a descriptor of the node.
const MAX_FILES: usize = 256;
const MAX_TOTAL_BYTES: u64 = 16 << 30;
/// Writes leave this much of the disk, or a twentieth if that is less, to the node's log.
const RESERVED_BYTES: u64 = 1 << 30;
const CHUNK_BYTES: u64 = 256 * 1024;

/// The scratch files of one mount.
pub(crate) struct ScratchSpace {
    directory: PathBuf,
    files: Arc<Semaphore>,
    bytes: AtomicU64,
}

/// Only one task changes it at a time.
pub(crate) struct Scratch {
    file: File,
    /// The offset of its first byte in the shared file. All methods take such offsets.
    pub start: u64,
    /// Its share of [`ScratchSpace::bytes`].
    size: AtomicU64,
    space: Arc<ScratchSpace>,
    _permit: OwnedSemaphorePermit,
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    Ok(tokio::task::spawn_blocking(work).await.map_err(|_| Errno::EIO)??)
}

impl ScratchSpace {
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, files: Arc::new(Semaphore::new(MAX_FILES)), bytes: AtomicU64::new(0) }
    }

    /// A file with zeros in `range`.
    pub async fn create(self: &Arc<Self>, range: Range<u64>) -> Result<Arc<Scratch>> {
        let permit = Arc::clone(&self.files).try_acquire_owned().map_err(|_| Errno::ENFILE)?;
        let space = Arc::clone(self);
        blocking(move || {
            let file = tempfile::tempfile_in(&space.directory)?;
            let (start, size) = (range.start, AtomicU64::new(0));
            let scratch = Scratch { file, start, size, space, _permit: permit };
            scratch.set_size(range.end - start)?;
            Ok(Arc::new(scratch))
        })
        .await
    }

    pub async fn disk(&self) -> Result<StatVfs> {
        let directory = self.directory.clone();
        blocking(move || Ok(rustix::fs::statvfs(&directory)?)).await
    }
}

/// The blocks of a disk that scratch files may still take.
pub(crate) fn available_blocks(disk: &StatVfs) -> u64 {
    disk.f_bavail.saturating_sub((disk.f_blocks / 20).min(RESERVED_BYTES / disk.f_frsize.max(1)))
}

impl Scratch {
    fn set_size(&self, size: u64) -> io::Result<()> {
        if self.start.saturating_add(size) > MAX_PART_BYTES {
            return Err(io::Error::from_raw_os_error(libc::EFBIG));
        }
        let old = self.size.load(Ordering::Relaxed);
        let (added, removed) = (size.saturating_sub(old), old.saturating_sub(size));
        let total = self.space.bytes.fetch_add(added, Ordering::Relaxed) + added;
        let result = match added > 0 && total > MAX_TOTAL_BYTES {
            true => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
            false => self.file.set_len(size),
        };
        let (size, released) = if result.is_ok() { (size, removed) } else { (old, added) };
        self.space.bytes.fetch_sub(released, Ordering::Relaxed);
        self.size.store(size, Ordering::Relaxed);
        result
    }

    pub async fn resize(self: &Arc<Self>, size: u64) -> Result<()> {
        let scratch = Arc::clone(self);
        blocking(move || scratch.set_size(size - scratch.start)).await
    }

    pub async fn write(self: &Arc<Self>, offset: u64, data: Bytes) -> Result<()> {
        let scratch = Arc::clone(self);
        blocking(move || {
            if available_blocks(&rustix::fs::fstatvfs(&scratch.file)?) == 0 {
                return Err(io::Error::from_raw_os_error(libc::ENOSPC));
            }
            let offset = offset - scratch.start;
            let end = offset.saturating_add(data.len() as u64);
            let size = scratch.size.load(Ordering::Relaxed);
            if end > size {
                scratch.set_size(end)?;
            }
            // The bytes of a partial write must not reappear when the file grows later.
            scratch.file.write_all_at(&data, offset).inspect_err(|_| drop(scratch.set_size(size)))
        })
        .await
    }

    /// Returns less if the file was truncated in the meantime.
    pub async fn read(self: Arc<Self>, range: Range<u64>) -> Result<Bytes> {
        blocking(move || {
            let (mut bytes, mut filled) = (vec![0; (range.end - range.start) as usize], 0);
            let offset = range.start - self.start;
            while filled < bytes.len() {
                match self.file.read_at(&mut bytes[filled..], offset + filled as u64)? {
                    0 => bytes.truncate(filled),
                    count => filled += count,
                }
            }
            Ok(bytes.into())
        })
        .await
    }

    pub fn stream(self: Arc<Self>, range: Range<u64>) -> Body<'static> {
        let end = range.end;
        let read = move |start: u64| Arc::clone(&self).read(start..(start + CHUNK_BYTES).min(end));
        let failed = |error: Errno| {
            BucketError::Body(io::Error::from_raw_os_error(error.code()).to_string())
        };
        let chunks = stream::iter(range.step_by(CHUNK_BYTES as usize)).then(read);
        chunks.map(move |chunk| chunk.map_err(failed)).boxed()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.space.bytes.fetch_sub(*self.size.get_mut(), Ordering::Relaxed);
    }
}
