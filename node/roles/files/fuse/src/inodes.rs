//! The inodes that the kernel knows, and their keys. The key of a directory ends in a slash.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Weak};

use fuser::{Errno, FileType, INodeNo};
use rung_bucket::{Attributes, Content};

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

/// One version of a file in the bucket.
#[derive(Default)]
pub(crate) struct Version {
    pub attributes: Attributes,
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
pub(crate) struct Open {
    pub version: Arc<Version>,
    /// The whole content, from the first change on.
    pub scratch: Option<Arc<Scratch>>,
    pub handles: usize,
    pub writers: usize,
    /// Whether the current changes could not be uploaded, and the app was told so.
    pub has_failed: bool,
}

pub(crate) struct Inode {
    pub place: Place,
    pub metadata: Metadata,
    pub version: Weak<Version>,
    pub open: Option<Open>,
    /// Whether it has changes that are not uploaded.
    pub is_dirty: bool,
    pub lock: Arc<tokio::sync::Mutex<()>>,
    /// When this mount last changed its object, by [`Inodes::now`].
    changed: u64,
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
        let has_failed = inode.open.as_ref().is_some_and(|open| open.has_failed);
        if has_failed || !(inode.is_dirty || inode.changed > since) {
            return None;
        }
        inode.lookups += 1;
        Some(ino)
    }

    /// The inode for an object in the bucket, a new one if its content has changed. Counts as a
    /// lookup.
    pub fn look_up(&mut self, key: &str, found: Metadata, version: Option<Version>) -> u64 {
        let is_same = |ino: &u64| {
            self.inodes.get(ino).is_some_and(|Inode { metadata: known, is_dirty, .. }| {
                let has_same_content = !is_dirty && known.etag == found.etag;
                known.kind == found.kind && (found.kind == FileType::Directory || has_same_content)
            })
        };
        let known = self.current(key).filter(is_same);
        let ino = known.unwrap_or_else(|| self.insert(key, found.clone()));
        let version = version.map(Arc::new);
        self.recent.extend(version.clone());
        if self.recent.len() > RECENT_VERSIONS {
            self.recent.pop_front();
        }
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

    fn insert(&mut self, key: &str, metadata: Metadata) -> u64 {
        if self.inodes.len() >= MAX_INODES {
            self.evict();
        }
        self.clock += 1;
        let inode = Inode {
            place: Place::Key(key.to_owned()),
            metadata,
            version: Weak::new(),
            open: None,
            is_dirty: false,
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
        let removed = if ino == ROOT { None } else { self.inodes.remove(&ino) };
        let Some(Place::Key(key)) = removed.map(|inode| inode.place) else { return };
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
            self.inodes.entry(*ino).and_modify(|inode| inode.place = place.clone());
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
            inode.open =
                Some(Open { version, scratch: None, handles: 0, writers: 0, has_failed: false });
        }
        let open = inode.open()?;
        open.handles += 1;
        open.writers += usize::from(is_writer);
        self.handles += 1;
        Ok(true)
    }

    /// Removes a handle, and returns the shared state with the last one. Changes that the last
    /// writer leaves behind are discarded.
    pub fn remove_handle(&mut self, ino: u64, is_writer: bool) -> Option<Open> {
        let inode = self.inodes.get_mut(&ino)?;
        let open = inode.open.as_mut()?;
        self.handles -= 1;
        open.handles -= 1;
        open.writers = open.writers.saturating_sub(usize::from(is_writer));
        if open.writers == 0 && inode.is_dirty {
            (inode.is_dirty, inode.metadata.etag) = (false, None);
        }
        let closed = inode.open.take_if(|open| open.handles == 0);
        self.forget(ino, 0);
        closed
    }
}
