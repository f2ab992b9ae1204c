//! The inodes that the kernel knows, and their keys. The key of a directory ends in a slash.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use fuser::{Errno, FileType, INodeNo};
use rung_bucket::Content;

use crate::changes::Changes;
use crate::handle::Handle;
use crate::metadata::Metadata;
use crate::scratch::Scratch;
use crate::volume::Result;

pub(crate) const ROOT: u64 = INodeNo::ROOT.0;
/// Beyond this, inodes that are not open are evicted. The kernel looks a path up again when it
/// gets `ESTALE` for one of them.
const MAX_INODES: usize = 8192;
const MAX_HANDLES: usize = 4096;
/// How many lookups retain their result for the `open` that usually follows.
const RECENT_VERSIONS: usize = 128;
const MAX_INCOMPLETE_FILES: usize = 1024;

/// One version of a file in the bucket.
#[derive(Default)]
pub(crate) struct Version {
    /// `None` for a file that was just created.
    pub content: Option<Arc<dyn Content>>,
}

#[derive(Clone)]
pub(crate) enum Place {
    Key(String),
    /// Deleted or replaced through this mount.
    Unlinked,
    /// Deleted or renamed by another client.
    Lost,
}

/// The state that all handles of a file share.
#[derive(Default)]
pub(crate) struct Open {
    pub version: Arc<Version>,
    /// The size of `version`.
    pub stored_size: u64,
    /// Identifies `version` in the block cache.
    pub cache_key: u64,
    /// The size up to which the quota was checked.
    pub allowed_size: u64,
    pub changes: Option<Changes>,
    /// The content from some offset to the end, including all changes.
    pub scratch: Option<Arc<Scratch>>,
    pub handles: usize,
    pub writers: usize,
    /// Whether the file was empty when it was opened, and no content was synced since.
    pub is_new: bool,
    /// The handle that has created the file with `O_TRUNC`. Its first changes are a rewrite.
    pub truncator: Option<Handle>,
    /// Whether a background upload waits for the inode's lock.
    pub is_queued: bool,
    /// The authors of rejected changes, with the error for their next `fsync`, unlock or `close`.
    pub unreported: HashMap<Handle, Errno>,
}

pub(crate) struct Inode {
    pub place: Place,
    /// Its key, also after it was deleted or lost.
    pub last_key: String,
    pub metadata: Metadata,
    pub version: Weak<Version>,
    pub open: Option<Open>,
    pub lock: Arc<tokio::sync::Mutex<()>>,
    /// When this mount last changed its object, by [`Inodes::now`].
    pub changed: u64,
    used: u64,
    /// The kernel's references.
    lookups: u64,
}

impl Inode {
    pub fn key(&self) -> Result<&str> {
        match &self.place {
            Place::Key(key) => Ok(key),
            Place::Unlinked | Place::Lost => Err(Errno::ENOENT),
        }
    }

    pub fn open(&mut self) -> Result<&mut Open> {
        self.open.as_mut().ok_or(Errno::EBADF)
    }

    pub fn changes(&self) -> Option<&Changes> {
        self.open.as_ref()?.changes.as_ref()
    }

    pub fn changes_mut(&mut self) -> Option<&mut Changes> {
        self.open.as_mut()?.changes.as_mut()
    }

    /// Ensures that the changes are never uploaded.
    pub fn reject(&mut self, error: Errno) {
        if let Some(Open { changes: Some(changes), unreported, .. }) = &mut self.open {
            unreported.extend(changes.authors.iter().map(|author| (*author, error)));
            (changes.has_failed, changes.rejected) = (true, Some(error));
        }
    }

    /// Discards the changes. The new time makes the kernel drop its cached pages.
    pub fn revert(&mut self) {
        let Some(open) = &mut self.open else { return };
        (open.changes, open.scratch, open.truncator) = (None, None, None);
        open.allowed_size = open.stored_size;
        (self.metadata.size, self.metadata.modified) = (open.stored_size, SystemTime::now());
    }

    /// Records that the bucket has just stored the inode's current state.
    pub fn mark_stored(&mut self) {
        self.changed = self.used;
    }
}

#[derive(Default)]
pub(crate) struct Inodes {
    inodes: HashMap<u64, Inode>,
    /// The last inode of a key is the current one. The others are older versions.
    keys: BTreeMap<String, Vec<u64>>,
    recent: VecDeque<Arc<Version>>,
    /// The versions of files that are empty because a write or an upload has failed.
    incomplete: VecDeque<u64>,
    /// A logical clock, which also numbers the inodes. No number is used twice.
    clock: u64,
    handles: usize,
}

impl Inodes {
    pub fn new(prefix: &str) -> Self {
        let mut inodes = Self::default();
        inodes.insert(prefix, Metadata::new(FileType::Directory, 0o755));
        inodes
    }

    pub fn now(&self) -> u64 {
        self.clock
    }

    pub fn get(&mut self, ino: u64) -> Result<&mut Inode> {
        let inode = self.inodes.get_mut(&ino).ok_or(Errno::ESTALE)?;
        self.clock += 1;
        inode.used = self.clock;
        Ok(inode)
    }

    pub fn current(&self, key: &str) -> Option<u64> {
        self.keys.get(key)?.last().copied()
    }

    /// The inode of a key if it may be newer than what the bucket returned to a read that began
    /// at `since`. Counts as a lookup.
    pub fn look_up_local(&mut self, key: &str, since: u64) -> Option<u64> {
        let ino = self.current(key)?;
        let inode = self.get(ino).ok()?;
        if inode.changes().map_or(inode.changed <= since, |changes| changes.has_failed) {
            return None;
        }
        inode.lookups += 1;
        Some(ino)
    }

    /// The inode for an object in the bucket, a new one if its content has changed. Counts as a
    /// lookup.
    pub fn look_up(&mut self, key: &str, found: Metadata, version: Option<Version>) -> u64 {
        let is_same = |ino: &u64| {
            self.inodes.get(ino).is_some_and(|inode| {
                let known = &inode.metadata;
                let has_same_content = inode.changes().is_none()
                    && known.etag == found.etag
                    && known.is_same_file(&found);
                known.kind == found.kind && (found.kind == FileType::Directory || has_same_content)
            })
        };
        let known = self.current(key).filter(is_same);
        let ino = known.unwrap_or_else(|| self.insert(key, found.clone()));
        let version = version.map(|version| self.retain_version(version));
        if let Ok(inode) = self.get(ino) {
            inode.lookups += 1;
            inode.metadata = found;
            inode.version = version.as_ref().map_or_else(Weak::new, Arc::downgrade);
            if let (Some(open), Some(version)) = (&mut inode.open, version) {
                open.version = version;
            }
        }
        ino
    }

    fn retain_version(&mut self, version: Version) -> Arc<Version> {
        let version = Arc::new(version);
        self.recent.push_back(Arc::clone(&version));
        if self.recent.len() > RECENT_VERSIONS {
            self.recent.pop_front();
        }
        version
    }

    /// Replaces the content of an open inode, and makes it the current one of its key.
    pub fn update(&mut self, ino: u64, key: String, mut new: Metadata, content: Arc<dyn Content>) {
        if self.inodes.get(&ino).and_then(Inode::changes).is_some() {
            self.incomplete.retain(|version| Some(*version) != new.version);
        }
        let version = self.retain_version(Version { content: Some(content) });
        self.lose(ino);
        let Ok(inode) = self.get(ino) else { return };
        // The kernel detects new content by its time.
        let old = &inode.metadata;
        if inode.changes().is_none() && old.etag != new.etag && old.modified == new.modified {
            new.modified =
                new.modified.checked_add(Duration::from_nanos(1)).unwrap_or(old.modified);
        }
        inode.version = Arc::downgrade(&version);
        if let Some(open) = &mut inode.open {
            open.truncator.take_if(|_| new.size > 0 || open.changes.is_some());
            open.is_new &= new.size == inode.metadata.size;
            (open.version, open.changes, open.cache_key) = (version, None, inode.used);
            (open.stored_size, open.allowed_size) = (new.size, new.size);
        }
        inode.metadata = new;
        inode.mark_stored();
        self.place(&[ino], &Place::Key(key.clone()));
        // Lookups must continue to find the pending changes of another inode.
        let current = self.current(&key).and_then(|other| self.inodes.get(&other));
        let is_changed = current.and_then(Inode::changes).is_some_and(|it| !it.has_failed);
        let versions = self.keys.entry(key).or_default();
        versions.insert(versions.len() - usize::from(is_changed), ino);
    }

    pub fn open_files(&mut self) -> impl Iterator<Item = (u64, &mut Open)> {
        self.inodes.iter_mut().filter_map(|(ino, inode)| Some((*ino, inode.open.as_mut()?)))
    }

    /// The bytes that the pending changes of all other files will add to the bucket.
    pub fn growth_except(&self, ino: u64) -> u64 {
        let others = self.inodes.iter().filter(|(other, inode)| {
            let is_pending = inode.changes().is_some_and(|it| !it.has_failed);
            is_pending && **other != ino && !matches!(inode.place, Place::Unlinked)
        });
        others
            .filter_map(|(_, it)| it.metadata.size.checked_sub(it.open.as_ref()?.stored_size))
            .sum()
    }

    /// Whether the file at `key` is empty only because its content could not be stored.
    pub fn is_incomplete(&self, key: &str) -> bool {
        let current = self.current(key).and_then(|ino| self.inodes.get(&ino));
        let current = current.map(|it| &it.metadata).filter(|it| it.size == 0);
        current.and_then(|it| it.version).is_some_and(|it| self.incomplete.contains(&it))
    }

    /// Records a failed write or upload, if the file has no stored content.
    pub fn mark_incomplete(&mut self, ino: u64) {
        let inode = self.inodes.get(&ino);
        let empty = inode.filter(|it| it.open.as_ref().is_some_and(|open| open.stored_size == 0));
        let version = empty.and_then(|it| it.metadata.version);
        if let Some(version) = version.filter(|it| !self.incomplete.contains(it)) {
            self.incomplete.push_front(version);
            self.incomplete.truncate(MAX_INCOMPLETE_FILES);
        }
    }

    fn insert(&mut self, key: &str, metadata: Metadata) -> u64 {
        if self.inodes.len() >= MAX_INODES {
            self.evict();
        }
        self.clock += 1;
        let inode = Inode {
            place: Place::Key(key.to_owned()),
            last_key: key.to_owned(),
            metadata,
            version: Weak::new(),
            open: None,
            lock: Arc::default(),
            changed: 0,
            used: self.clock,
            lookups: 0,
        };
        self.inodes.insert(self.clock, inode);
        self.keys.entry(key.to_owned()).or_default().push(self.clock);
        self.clock
    }

    /// Evicts the least recently used files, and only then directories without known entries. A
    /// current directory or a directory's descriptor has no path to look up again.
    fn evict(&mut self) {
        let has_entries = |key: &str| {
            let mut later = self.keys.range::<str, _>((Bound::Excluded(key), Bound::Unbounded));
            key.ends_with('/') && later.next().is_some_and(|(next, _)| next.starts_with(key))
        };
        let mut unused: Vec<_> = (self.inodes.iter())
            .filter(|(_, inode)| inode.open.is_none() && !inode.key().is_ok_and(has_entries))
            .map(|(ino, inode)| (inode.metadata.kind == FileType::Directory, inode.used, *ino))
            .collect();
        unused.sort_unstable();
        unused.into_iter().take(MAX_INODES / 4).for_each(|(.., ino)| self.remove(ino));
    }

    pub fn forget(&mut self, ino: u64, lookups: u64) {
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        inode.lookups = inode.lookups.saturating_sub(lookups);
        if inode.lookups == 0 && inode.open.is_none() {
            self.remove(ino);
        }
    }

    fn remove(&mut self, ino: u64) {
        if ino != ROOT {
            self.lose(ino);
            self.inodes.remove(&ino);
        }
    }

    /// Takes `key` from the inodes of other files than the one that a read has found, except for
    /// those that may be newer than that read.
    pub fn lose_replaced(&mut self, key: &str, found: Option<&Metadata>, since: u64) {
        for ino in self.keys.get(key).cloned().unwrap_or_default() {
            let old = self.inodes.get(&ino).filter(|it| it.changed.max(ino) <= since);
            if old.is_some_and(|old| !found.is_some_and(|it| it.is_same_file(&old.metadata))) {
                self.lose(ino);
            }
        }
    }

    /// Takes the key from one inode.
    pub fn lose(&mut self, ino: u64) {
        let linked = self.inodes.get_mut(&ino).filter(|inode| inode.key().is_ok());
        let place = linked.map(|inode| std::mem::replace(&mut inode.place, Place::Lost));
        let Some(Place::Key(key)) = place else { return };
        let Some(versions) = self.keys.get_mut(&key) else { return };
        versions.retain(|other| *other != ino);
        if versions.is_empty() {
            self.keys.remove(&key);
        }
    }

    /// Takes the key away from its inodes.
    pub fn detach(&mut self, key: &str, place: &Place) {
        let versions = self.keys.remove(key).unwrap_or_default();
        self.place(&versions, place);
    }

    /// Renames a file, or a directory with everything below it.
    pub fn rename(&mut self, from: &str, to: &str) {
        let is_moved = |key: &&String| *key == from || from.ends_with('/') && key.starts_with(from);
        let keys = self.keys.range(from.to_owned()..).map(|(key, _)| key);
        for old in keys.take_while(is_moved).cloned().collect::<Vec<_>>() {
            let new = format!("{to}{}", &old[from.len()..]);
            self.detach(&new, &Place::Unlinked);
            let versions = self.keys.remove(&old).unwrap_or_default();
            self.place(&versions, &Place::Key(new.clone()));
            self.keys.insert(new, versions);
        }
    }

    fn place(&mut self, versions: &[u64], place: &Place) {
        for ino in versions {
            let Some(inode) = self.inodes.get_mut(ino) else { continue };
            inode.place = place.clone();
            if let Place::Key(key) = place {
                inode.last_key.clone_from(key);
            }
        }
    }

    pub fn check_handle_limit(&self) -> Result<()> {
        if self.handles < MAX_HANDLES { Ok(()) } else { Err(Errno::ENFILE) }
    }

    /// Adds a handle. Returns `false` if the inode's version has to be fetched first.
    pub fn add_handle(&mut self, ino: u64, is_writer: bool) -> Result<bool> {
        self.check_handle_limit()?;
        let inode = self.get(ino)?;
        if inode.open.is_none() {
            let Some(version) = inode.version.upgrade() else { return Ok(false) };
            let size = inode.metadata.size;
            inode.open = Some(Open {
                version,
                stored_size: size,
                allowed_size: size,
                cache_key: inode.used,
                is_new: size == 0,
                ..Open::default()
            });
        }
        let open = inode.open()?;
        open.handles += 1;
        open.writers += usize::from(is_writer);
        self.handles += 1;
        Ok(true)
    }

    /// Removes a handle, and returns the shared state with the last one. Failed changes are
    /// discarded with the handle that began them, or with the last one if they can be retried.
    pub fn remove_handle(&mut self, ino: u64, handle: Handle) -> Option<Open> {
        let inode = self.inodes.get_mut(&ino)?;
        let open = inode.open.as_mut()?;
        self.handles -= 1;
        open.handles -= 1;
        open.writers = open.writers.saturating_sub(usize::from(handle.is_writer()));
        open.unreported.remove(&handle);
        open.truncator.take_if(|truncator| *truncator == handle);
        if let Some(changes) = &mut open.changes {
            let is_abandoned =
                changes.rejected.is_some() && changes.authors.first() == Some(&handle);
            changes.authors.retain(|author| *author != handle);
            if is_abandoned || changes.has_failed && changes.authors.is_empty() {
                if open.writers == 0 {
                    (inode.metadata.etag, inode.version) = (None, Weak::new());
                }
                inode.revert();
            } else if open.handles == 0 {
                inode.revert();
            }
        }
        let closed = inode.open.take_if(|open| open.handles == 0);
        self.forget(ino, 0);
        closed
    }
}
