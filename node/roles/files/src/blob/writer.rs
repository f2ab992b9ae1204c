//! Writes one blob file durably. Every function blocks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rung_system::durable;
use rustix::fs::{Advice, fadvise};

use super::format::Blob;
use super::store::BlobStore;

/// Writeback is started after this many bytes, so that the final sync is short.
const WRITEBACK_BYTES: u64 = 4 << 20;
/// Disk space is reserved in steps that grow with the bytes received, so that a slow client cannot
/// hold much more than it has sent.
const MIN_RESERVATION: u64 = 4 << 20;
const MAX_RESERVATION: u64 = 64 << 20;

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
        *store.receiving.lock().entry(blob.id).or_default() += 1;
        store.changed.notify_one();
        Self { store: Arc::clone(store), blob, file: None, written: 0, flushed: 0, reserved: 0 }
    }

    pub fn is_finished(&self) -> bool {
        self.written == self.blob.file_size() && self.file.is_none()
    }

    /// Checks that the whole blob fits, and creates the temporary file.
    pub fn open(&mut self) -> io::Result<()> {
        self.store.prepare()?;
        let size = self.blob.file_size();
        self.store.admit(size, size.min(MIN_RESERVATION))?;
        self.reserved = size.min(MIN_RESERVATION);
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
        let (len, remaining) = (bytes.len() as u64, self.blob.file_size() - self.written);
        let Some((file, _)) = self.file.as_mut().filter(|_| len <= remaining) else {
            return Err(io::Error::other("a blob is longer than declared"));
        };
        if len > self.reserved {
            let step = self.written.clamp(MIN_RESERVATION, MAX_RESERVATION);
            let more = step.clamp(len, remaining) - self.reserved;
            self.store.admit(more, more)?;
            self.reserved += more;
        }
        file.write_all(bytes)?;
        self.written += len;
        self.store.partial_bytes.fetch_add(len, Relaxed);
        self.reserved -= len;
        self.store.disk.reserved.fetch_sub(len, Relaxed);
        if len == remaining {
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
        let synced = file.sync_all().and_then(|()| durable::sync_parent(&path));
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
        let mut receiving = self.store.receiving.lock();
        match receiving.get_mut(&self.blob.id) {
            Some(writers) if *writers > 1 => *writers -= 1,
            _ => drop(receiving.remove(&self.blob.id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::format::BlobId;
    use crate::blob::store::Disk;

    #[test]
    fn space_is_reserved_as_the_bytes_arrive() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(BlobStore::new(dir.path().join("app.1"), Arc::new(Disk::new(0))));
        let writer = |size| BlobWriter::new(&store, Blob { id: BlobId::random(), size });
        assert_eq!(writer(1 << 60).open().unwrap_err().kind(), io::ErrorKind::StorageFull);
        let mut writer = writer(10 << 20);
        for piece in vec![0; writer.blob.file_size() as usize].chunks(1_000_000) {
            assert!(!writer.is_finished());
            writer.write(piece).unwrap();
            assert!(store.disk.reserved.load(Relaxed) <= writer.written.max(MIN_RESERVATION));
        }
        assert!(writer.is_finished() && store.path(writer.blob.id).exists());
        assert_eq!(store.disk.reserved.load(Relaxed), 0);
    }
}
