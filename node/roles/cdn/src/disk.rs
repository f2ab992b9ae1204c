//! The disk tier: one file per response, and an index of their headers in memory.
//!
//! The index changes at once. One thread then applies the changes to the directory, in order, so
//! no caller waits for the disk.

mod format;
mod index;
mod jobs;
mod read;
mod write;

use std::fs::{self, File};
use std::hash::RandomState;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::RwLock;
use rustix::process::{Resource, getrlimit};

pub use self::format::parse_any;
use self::index::Index;
use self::jobs::Job;
pub use self::read::{DiskBody, DiskFile, DiskReader};
pub use self::write::spill;
use crate::object::{Content, Object};
use crate::statistics::Counts;
use crate::turns::{Gate, Turn};

/// The default size, on disks that are at least four times as large.
const DEFAULT_BYTES: u64 = 10 << 30;
/// The cache leaves a tenth of the file system free, within these bounds.
const MIN_FREE_BYTES: (u64, u64) = (1 << 30, 10 << 30);
const MAX_OPEN_FILES: u64 = 4096;
/// Bodies that wait in memory to be written. Further ones are not written.
const MAX_QUEUED_BYTES: u64 = 32 << 20;
/// After opening, requests for stored responses wait this long for missed purges to be applied.
const CATCH_UP_WAIT: Duration = Duration::from_secs(4);

#[derive(Clone, Debug)]
pub struct DiskConfig {
    /// Belongs to the cache, which deletes the files that it does not recognize.
    pub directory: PathBuf,
    /// Default: 10 GiB, or a quarter of a smaller file system.
    pub max_bytes: Option<u64>,
}

/// The last purge that was applied to the disk tier.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct PurgePosition {
    pub generation: u64,
    pub index: u64,
}

#[derive(Debug)]
pub struct Disk {
    directory: PathBuf,
    max_bytes: u64,
    /// `max_bytes`, or less while the file system is short of space.
    limit: AtomicU64,
    index: RwLock<Index>,
    open_files: quick_cache::sync::Cache<u64, Arc<File>, quick_cache::UnitWeighter, RandomState>,
    jobs: mpsc::Sender<Job>,
    queued_bytes: AtomicU64,
    next_id: AtomicU64,
    /// Opens when the purges that were issued while the process was down have been applied.
    caught_up: Gate,
    errors: AtomicU64,
}

impl Disk {
    /// Reads the headers of all stored responses. Blocks.
    pub fn open(config: DiskConfig, index_memory: u64) -> io::Result<(Arc<Disk>, PurgePosition)> {
        let DiskConfig { directory, max_bytes } = config;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let space = rustix::fs::statvfs(&directory)?;
        let default = DEFAULT_BYTES.min(space.f_blocks.saturating_mul(space.f_frsize) / 4);
        let (stored, position) = jobs::scan(&directory)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let last_id = stored.iter().filter_map(|(_, object)| object.disk_id()).max().unwrap_or(0);
        let files = getrlimit(Resource::Nofile).current.map_or(u64::MAX, |limit| limit / 4);
        let files = files.min(MAX_OPEN_FILES);
        let (jobs, queue) = mpsc::channel();
        let disk = Arc::new(Disk {
            directory,
            max_bytes: max_bytes.unwrap_or(default),
            limit: AtomicU64::new(0),
            index: RwLock::new(Index::new(index_memory)),
            open_files: quick_cache::sync::Cache::with(
                files as usize,
                files,
                quick_cache::UnitWeighter,
                RandomState::new(),
                Default::default(),
            ),
            jobs,
            queued_bytes: AtomicU64::new(0),
            next_id: AtomicU64::new((now.as_nanos() as u64).max(last_id.saturating_add(1))),
            caught_up: Gate::new(CATCH_UP_WAIT),
            errors: AtomicU64::new(0),
        });
        for (key, object) in stored {
            disk.change(|index| index.insert(&key, object));
        }
        disk.check_free_space();
        let (weak, directory) = (Arc::downgrade(&disk), disk.directory.clone());
        let thread = std::thread::Builder::new().name("cdn-disk".to_owned());
        thread.spawn(move || jobs::run(&weak, &directory, &queue))?;
        Ok((disk, position))
    }

    /// Changes the index, and deletes the files that have left it.
    fn change<T>(&self, change: impl FnOnce(&mut Index) -> T) -> T {
        let mut index = self.index.write();
        let result = change(&mut index);
        for id in index.take_removed() {
            self.open_files.remove(&id);
            self.submit(Job::Delete(format::path(&self.directory, id)));
        }
        result
    }

    fn submit(&self, job: Job) {
        // The thread runs for as long as `self` exists.
        let _ = self.jobs.send(job);
    }

    /// Adapts the limit to the free space of the file system, and evicts down to it. Blocks.
    fn check_free_space(&self) {
        let Ok(space) = rustix::fs::statvfs(&self.directory) else { return };
        let [total, free] =
            [space.f_blocks, space.f_bavail].map(|blocks| blocks.saturating_mul(space.f_frsize));
        self.change(|index| {
            let limit = limit(self.max_bytes, index.stored_bytes(), total, free);
            self.limit.store(limit, Relaxed);
            index.make_space(0, limit);
        });
    }

    /// The size of the largest body that can be stored now.
    pub fn largest(&self) -> u64 {
        self.limit.load(Relaxed) / 2
    }

    /// Returns the stored response that `matches` selects, or a turn to wait for first.
    pub fn find(
        &self,
        key: &[u8],
        matches: impl Fn(&Object) -> bool,
    ) -> Result<Option<Arc<Object>>, Turn> {
        let is_written = |object: &Object| object.disk_body().is_some_and(|it| it.is_written());
        let found = self.index.read().find(key, |object| is_written(object) && matches(object));
        if found.is_none() || self.caught_up.is_open() {
            return Ok(found);
        }
        self.caught_up.turn().map_or(Ok(None), Err)
    }

    pub fn knows(&self, key: &[u8]) -> bool {
        self.index.read().find(key, |_| true).is_some()
    }

    pub fn contains(&self, key: &[u8], object: &Object) -> bool {
        self.index.read().find(key, |stored| std::ptr::eq(stored, object)).is_some()
    }

    /// Writes a response that is in memory, unless the disk is full or cannot keep up.
    pub fn write(&self, key: &[u8], object: &Object, body: Bytes) {
        let length = body.len() as u64;
        let bytes = index::file_bytes(length, object);
        if length > self.largest() || self.queued_bytes.load(Relaxed) + bytes > MAX_QUEUED_BYTES {
            return;
        }
        let stored = Arc::new(DiskBody::new(self.next_id.fetch_add(1, Relaxed), length));
        let object = Arc::new(object.with_content(Content::Disk(stored)));
        self.change(|index| {
            if index.make_space(bytes, self.limit.load(Relaxed)) {
                index.insert(key, Arc::clone(&object));
                self.queued_bytes.fetch_add(bytes, Relaxed);
                self.submit(Job::Write { key: key.into(), object, body, bytes });
            }
        });
    }

    /// Replaces the headers of a stored response after a revalidation.
    pub fn refresh(&self, key: &[u8], object: Arc<Object>) {
        self.change(|index| {
            if object.disk_id().is_some_and(|id| index.has(id)) {
                index.insert(key, Arc::clone(&object));
                self.submit(Job::Refresh { key: key.into(), object });
            }
        });
    }

    /// Removes the responses of one URL that `matches` selects.
    pub fn remove(&self, key: &[u8], matches: impl Fn(&Object) -> bool) {
        if self.knows(key) {
            self.change(|index| index.remove_variants(key, matches));
        }
    }

    /// Removes all responses that `matches` selects.
    pub fn purge(&self, mut matches: impl FnMut(&[u8], &Arc<Object>) -> bool) {
        let mut ids = Vec::new();
        self.each(|key, object| ids.extend(object.disk_id().filter(|_| matches(key, object))));
        self.change(|index| ids.into_iter().for_each(|id| index.remove(id)));
    }

    pub fn each(&self, visit: impl FnMut(&[u8], &Arc<Object>)) {
        self.index.read().each(visit);
    }

    /// Removes a response whose file cannot be used.
    fn discard(&self, id: u64, error: &io::Error) {
        if self.index.read().has(id) {
            self.report(error);
            self.change(|index| index.remove(id));
        }
    }

    fn report(&self, error: &io::Error) {
        // A failing disk would otherwise log once per request.
        let errors = self.errors.fetch_add(1, Relaxed) + 1;
        if errors.is_power_of_two() {
            let directory = self.directory.display();
            tracing::warn!(%error, %directory, errors, "a cache file is unusable and was dropped");
        }
    }

    /// Records durably that all purges up to `position` are applied.
    pub fn checkpoint(&self, position: PurgePosition) {
        self.submit(Job::Checkpoint(position));
    }

    pub fn start_serving(&self) {
        self.caught_up.open();
    }

    /// Blocks until the directory matches the index.
    pub fn flush(&self) {
        let (done, wait) = mpsc::channel();
        self.submit(Job::Flush(done));
        // Dropping the sender is the signal.
        let _ = wait.recv();
    }

    pub fn add_counts(&self, counts: &mut Counts) {
        let index = self.index.read();
        counts.disk_stored = index.len() as u64;
        counts.disk_bytes = index.stored_bytes();
        counts.disk_limit_bytes = self.limit.load(Relaxed);
        counts.disk_errors = self.errors.load(Relaxed);
    }
}

/// How many bytes the cache may use if it has `stored` now, on a file system of `total` bytes.
fn limit(max_bytes: u64, stored: u64, total: u64, free: u64) -> u64 {
    let min_free = (total / 10).clamp(MIN_FREE_BYTES.0, MIN_FREE_BYTES.1);
    stored.saturating_add(free).saturating_sub(min_free).min(max_bytes)
}

#[cfg(test)]
mod tests;
