//! The blob files of one bucket on this node. Functions that touch the disk block.

use std::collections::HashMap;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_system::durable;
use tokio::sync::Notify;

use super::format::{Blob, BlobId};
use crate::protocol::DiskSpace;

/// The number of subdirectories.
pub(crate) const FOLDERS: u8 = 64;
const MAX_SUSPECTS: usize = 10_000;
const MAX_MEASUREMENT_AGE: Duration = Duration::from_millis(500);
const TEMPORARY: &str = "tmp";
const SCRUB_FILE: &str = "scrub";

/// The disk that all buckets share.
pub(crate) struct Disk {
    keep_free: u64,
    /// Whether less than `keep_free` was free at the last measurement.
    is_full: AtomicBool,
    measured: Mutex<Option<Instant>>,
    /// Bytes that admitted transfers are about to write.
    pub reserved: AtomicU64,
}

impl Disk {
    pub fn new(keep_free: u64) -> Self {
        Self {
            keep_free,
            is_full: AtomicBool::new(false),
            measured: Mutex::default(),
            reserved: AtomicU64::new(0),
        }
    }

    /// Whether [`Self::is_full`] needs a new measurement.
    pub fn is_stale(&self) -> bool {
        self.measured.lock().is_none_or(|at| at.elapsed() > MAX_MEASUREMENT_AGE)
    }

    /// Does not block.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// The free bytes of the disk that holds `dir`.
    pub fn measure(&self, dir: &Path) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(dir)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        self.is_full.store(free < self.keep_free, Relaxed);
        *self.measured.lock() = Some(Instant::now());
        Ok(free)
    }
}

pub(crate) struct BlobStore {
    dir: PathBuf,
    pub disk: Arc<Disk>,
    /// Whether the directories exist and are synced.
    prepared: Mutex<bool>,
    /// The number of writers of each blob. Its file may not be synced yet.
    pub receiving: Mutex<HashMap<BlobId, usize>>,
    /// Blobs that a read found damaged or missing, until they are replaced.
    suspects: Mutex<HashMap<BlobId, Blob>>,
    /// Wakes the replica's actor after a change that the metadata does not show.
    pub changed: Notify,
    /// Set when a blob was refused for lack of space.
    refused: AtomicBool,
    pub damaged: AtomicU64,
    /// The size of unfinished files, which shows the progress of a large transfer.
    pub partial_bytes: AtomicU64,
    /// Approximate between two garbage collections, which count the files.
    pub usage: Mutex<[Usage; FOLDERS as usize]>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub files: u64,
    pub bytes: u64,
}

impl Usage {
    pub fn remove_file(&mut self, size: u64) {
        (self.files, self.bytes) = (self.files.saturating_sub(1), self.bytes.saturating_sub(size));
    }
}

/// A position in an endless cycle through the subdirectories.
pub(crate) struct Listing {
    folder: u8,
    entries: Option<fs::ReadDir>,
    /// The files of this subdirectory so far.
    pub seen: Usage,
}

impl Listing {
    pub fn new(folder: u8) -> Self {
        Self { folder: folder % FOLDERS, entries: None, seen: Usage::default() }
    }
}

impl BlobStore {
    pub fn new(dir: PathBuf, disk: Arc<Disk>) -> Self {
        Self {
            dir,
            disk,
            prepared: Mutex::new(false),
            receiving: Mutex::default(),
            suspects: Mutex::default(),
            changed: Notify::new(),
            refused: AtomicBool::new(false),
            damaged: AtomicU64::new(0),
            partial_bytes: AtomicU64::new(0),
            usage: Mutex::new([Usage::default(); FOLDERS as usize]),
        }
    }

    fn folder(&self, folder: u8) -> PathBuf {
        self.dir.join(format!("{folder:02x}"))
    }

    fn subdirectories(&self) -> impl Iterator<Item = PathBuf> {
        (0..FOLDERS).map(|folder| self.folder(folder)).chain([self.dir.join(TEMPORARY)])
    }

    pub fn path(&self, id: BlobId) -> PathBuf {
        self.folder(folder_of(id)).join(id.to_string())
    }

    pub fn temporary_path(&self) -> PathBuf {
        self.dir.join(TEMPORARY).join(BlobId::random().to_string())
    }

    pub fn scrub_path(&self) -> PathBuf {
        self.dir.join(SCRUB_FILE)
    }

    /// Creates the directories, and deletes the partial files of an earlier process.
    pub fn prepare(&self) -> io::Result<()> {
        let mut prepared = self.prepared.lock();
        if !*prepared {
            unless_missing(fs::remove_dir_all(self.dir.join(TEMPORARY)))?;
            for path in self.subdirectories() {
                DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            }
            // The bucket's directory, the root, and the parent in which the root was created.
            let parents = self.dir.ancestors().take(3);
            parents.filter(|path| !path.as_os_str().is_empty()).try_for_each(durable::sync_dir)?;
            *prepared = true;
        }
        Ok(())
    }

    /// Checks that `needed` bytes fit, and reserves `bytes` of them. The caller returns those as it
    /// writes.
    pub fn admit(&self, needed: u64, bytes: u64) -> io::Result<()> {
        let available = self.disk.measure(&self.dir)?.saturating_sub(self.disk.keep_free);
        let reserve =
            |reserved: u64| (reserved.checked_add(needed)? <= available).then(|| reserved + bytes);
        self.disk.reserved.try_update(Relaxed, Relaxed, reserve).map(drop).map_err(|_| {
            self.refused.fetch_or(needed > available, Relaxed);
            io::Error::new(ErrorKind::StorageFull, "the disk has too little free space")
        })
    }

    /// A refused blob counts only for the next call.
    pub fn space(&self) -> io::Result<DiskSpace> {
        let is_low = self.disk.measure(&self.dir)? < self.disk.keep_free.saturating_mul(2);
        Ok(match (is_low, self.refused.swap(false, Relaxed)) {
            (true, _) => DiskSpace::Low,
            (false, true) => DiskSpace::Refused,
            (false, false) => DiskSpace::Enough,
        })
    }

    pub fn is_receiving(&self, id: BlobId) -> bool {
        self.receiving.lock().contains_key(&id)
    }

    /// The size of a synced file that is not known to be damaged.
    fn intact_size(&self, id: BlobId) -> Option<u64> {
        let size = fs::metadata(self.path(id)).ok()?.len();
        (!self.is_receiving(id) && !self.suspects.lock().contains_key(&id)).then_some(size)
    }

    pub fn has(&self, blob: Blob) -> bool {
        self.intact_size(blob.id) == Some(blob.file_size())
    }

    /// Records a failed read, so that the replica's actor repairs the blob.
    pub fn suspect(&self, blob: Blob, error: &io::Error) {
        let is_missing = error.kind() == ErrorKind::NotFound;
        if is_missing && (self.is_receiving(blob.id) || self.path(blob.id).exists()) {
            return;
        }
        let mut suspects = self.suspects.lock();
        if suspects.len() < MAX_SUSPECTS && suspects.insert(blob.id, blob).is_none() && !is_missing
        {
            self.damaged.fetch_add(1, Relaxed);
            tracing::warn!(path = %self.path(blob.id).display(), %error, "a blob is damaged");
        }
        self.changed.notify_one();
    }

    pub fn suspects(&self) -> Vec<Blob> {
        self.suspects.lock().values().copied().collect()
    }

    pub fn clear_suspect(&self, id: BlobId) {
        self.suspects.lock().remove(&id);
    }

    pub fn count_added(&self, blob: Blob) {
        let usage = &mut self.usage.lock()[usize::from(folder_of(blob.id))];
        (usage.files, usage.bytes) = (usage.files + 1, usage.bytes + blob.file_size());
    }

    /// Lists one subdirectory with the files' sizes, and corrects its usage.
    pub fn list(&self, folder: u8) -> io::Result<Vec<(BlobId, u64)>> {
        self.list_more(&mut Listing::new(folder), usize::MAX)
    }

    /// Lists the next `max` files of a subdirectory. If fewer are left, it corrects that
    /// directory's usage, and `listing` moves on to the next one.
    pub fn list_more(&self, listing: &mut Listing, max: usize) -> io::Result<Vec<(BlobId, u64)>> {
        if listing.entries.is_none() {
            let opened = fs::read_dir(self.folder(listing.folder));
            unless_missing(opened.map(|entries| listing.entries = Some(entries)))?;
        }
        let mut files = Vec::new();
        while files.len() < max
            && let Some(entry) = listing.entries.as_mut().and_then(Iterator::next)
        {
            let entry = entry?;
            let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
            files.extend(id.zip(entry.metadata().ok().map(|metadata| metadata.len())));
        }
        listing.seen.files += files.len() as u64;
        listing.seen.bytes += files.iter().map(|(_, size)| size).sum::<u64>();
        if files.len() < max {
            self.usage.lock()[usize::from(listing.folder)] = listing.seen;
            *listing = Listing::new(listing.folder + 1);
        }
        Ok(files)
    }

    /// Whether a listed file of another node is here too.
    pub fn holds(&self, (id, size): (BlobId, u64)) -> bool {
        // The other node's file may be truncated.
        self.intact_size(id).is_some_and(|own| own >= size)
    }

    pub fn delete(&self, (id, size): (BlobId, u64)) -> io::Result<()> {
        unless_missing(fs::remove_file(self.path(id)))?;
        self.clear_suspect(id);
        self.usage.lock()[usize::from(folder_of(id))].remove_file(size);
        Ok(())
    }

    /// Removes the directories. Fails rather than delete a blob that has just arrived.
    pub fn remove_empty(&self) -> io::Result<()> {
        self.prepare()?;
        let mut prepared = self.prepared.lock();
        if !self.receiving.lock().is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        *prepared = false;
        unless_missing(fs::remove_file(self.scrub_path()))?;
        self.subdirectories().try_for_each(|path| unless_missing(fs::remove_dir(path)))?;
        fs::remove_dir(&self.dir)
    }
}

fn folder_of(id: BlobId) -> u8 {
    id.to_bytes()[0] % FOLDERS
}

pub(crate) fn unless_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
