//! Writes one blob file durably. Every function blocks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rustix::fs::{Advice, fadvise};

use super::format::Blob;
use super::store::{BlobStore, sync_directory};
use crate::state::lock;

/// Writeback is started after this many bytes, so that the final sync is short.
const WRITEBACK_BYTES: u64 = 4 << 20;

/// Dropping an unfinished writer deletes its file.
pub(crate) struct BlobWriter {
    store: Arc<BlobStore>,
    blob: Blob,
    /// Created by the first write.
    file: Option<(File, PathBuf)>,
    written: u64,
    flushed: u64,
    reserved: u64,
}

impl BlobWriter {
    /// Does not block.
    pub fn new(store: &Arc<BlobStore>, blob: Blob) -> Self {
        *lock(&store.receiving).entry(blob.id).or_default() += 1;
        Self { store: Arc::clone(store), blob, file: None, written: 0, flushed: 0, reserved: 0 }
    }

    pub fn is_finished(&self) -> bool {
        self.written == self.blob.file_size() && self.file.is_none()
    }

    /// Reserves disk space and creates the temporary file.
    pub fn open(&mut self) -> io::Result<()> {
        self.store.prepare()?;
        self.store.admit(self.blob.file_size())?;
        self.reserved = self.blob.file_size();
        let path = self.store.temporary_path();
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        self.file = Some((file, path));
        Ok(())
    }

    /// Appends bytes of frames. The last byte makes the blob durable under its name.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.written == 0 && self.file.is_none() {
            self.open()?;
        }
        let len = bytes.len() as u64;
        let Some((file, _)) = self.file.as_mut().filter(|_| len <= self.reserved) else {
            return Err(io::Error::other("a blob is longer than declared"));
        };
        file.write_all(bytes)?;
        self.written += len;
        self.store.partial_bytes.fetch_add(len, Relaxed);
        self.reserved -= len;
        self.store.disk.reserved.fetch_sub(len, Relaxed);
        if self.reserved == 0 {
            return self.finish();
        }
        if self.written - self.flushed >= WRITEBACK_BYTES {
            // Linux starts writing the dirty pages and does not wait. It is only a hint.
            let _ =
                fadvise(&*file, self.flushed, NonZeroU64::new(WRITEBACK_BYTES), Advice::DontNeed);
            self.flushed += WRITEBACK_BYTES;
        }
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        let Some((file, temporary)) = &self.file else { return Ok(()) };
        let path = self.store.path(self.blob.id);
        let replaces = path.exists();
        // A new file is renamed before its sync, so that one journal commit covers both. A
        // damaged file keeps its intact frames until its replacement is durable.
        if replaces {
            file.sync_data()?;
        }
        fs::rename(temporary, &path)?;
        let synced = file.sync_all().and_then(|()| path.parent().map_or(Ok(()), sync_directory));
        if let Err(error) = &synced {
            self.store.suspect(self.blob, error);
            return synced;
        }
        self.file = None;
        self.store.clear_suspect(self.blob.id);
        if !replaces {
            self.store.count_added(self.blob);
        }
        Ok(())
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        self.store.partial_bytes.fetch_sub(self.written, Relaxed);
        self.store.disk.reserved.fetch_sub(self.reserved, Relaxed);
        if let Some((file, path)) = self.file.take() {
            // Freeing gigabytes takes long. After a failure, the next start deletes the file.
            let discard = move || drop((fs::remove_file(path), file));
            match tokio::runtime::Handle::try_current() {
                Ok(runtime) => drop(runtime.spawn_blocking(discard)),
                Err(_) => discard(),
            }
        }
        let mut receiving = lock(&self.store.receiving);
        match receiving.get_mut(&self.blob.id) {
            Some(writers) if *writers > 1 => *writers -= 1,
            _ => drop(receiving.remove(&self.blob.id)),
        }
    }
}
