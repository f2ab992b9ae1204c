//! Reading directories, one page of keys at a time.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fuser::{Errno, FileType, INodeNo, ReplyDirectory};
use parking_lot::Mutex;
use rung_bucket::{ListQuery, Listing};

use crate::metadata::Metadata;
use crate::names::MAX_NAME_BYTES;
use crate::volume::{Result, Volume, errno};

const MAX_OPEN_DIRECTORIES: usize = 512;
const PAGE_KEYS: usize = 256;
/// The conventional `d_ino` of an entry whose inode number is known only after a lookup.
const UNKNOWN_INODE: INodeNo = INodeNo(0xffff_ffff);

/// The open directories of a mount, by handle.
#[derive(Default)]
pub(crate) struct Listings {
    cursors: Mutex<HashMap<u64, Arc<tokio::sync::Mutex<Cursor>>>>,
    next_handle: AtomicU64,
}

impl Listings {
    pub fn open(&self) -> Result<u64> {
        let mut cursors = self.cursors.lock();
        if cursors.len() >= MAX_OPEN_DIRECTORIES {
            return Err(Errno::ENFILE);
        }
        let handle = self.next_handle.fetch_add(1, Ordering::Relaxed);
        cursors.insert(handle, Arc::new(Cursor::new().into()));
        Ok(handle)
    }

    pub fn close(&self, handle: u64) {
        self.cursors.lock().remove(&handle);
    }
}

struct Cursor {
    /// The offset of the first of `entries`. The kernel may request an entry more than once.
    offset: u64,
    entries: VecDeque<(String, FileType)>,
    /// The next page begins after this name. `None` at the end.
    after: Option<String>,
    /// The listed files that could still hide a directory: `a` and `a.txt` sort before `a/`.
    files: Vec<String>,
}

impl Cursor {
    fn new() -> Self {
        let entries = [".", ".."].map(|name| (name.to_owned(), FileType::Directory)).into();
        Self { offset: 0, entries, after: Some(String::new()), files: Vec::new() }
    }

    /// Skips the keys that are not valid file names.
    fn extend(&mut self, prefix: &str, page: Listing) {
        let files = page.objects.iter().map(|it| (it.key.as_str(), Metadata::of(it).kind));
        let directories = page.prefixes.iter().map(|key| (key.as_str(), FileType::Directory));
        let mut found: Vec<_> = files.chain(directories).collect();
        found.sort_unstable_by_key(|(key, _)| *key);
        for (key, kind) in found {
            let name = key.strip_prefix(prefix).unwrap_or_default();
            let name = name.strip_suffix('/').unwrap_or(name);
            self.files.retain(|file| name.starts_with(file.as_str()));
            let is_valid = !matches!(name, "" | "." | "..")
                && name.len() <= MAX_NAME_BYTES
                && !name.contains('\0');
            if is_valid && !self.files.iter().any(|file| file == name) {
                self.files.extend((kind != FileType::Directory).then(|| name.to_owned()));
                self.entries.push_back((name.to_owned(), kind));
            }
        }
        self.after = page.next.and_then(|next| next.strip_prefix(prefix).map(str::to_owned));
    }

    fn skip_to(&mut self, offset: u64) {
        while self.offset < offset && self.entries.pop_front().is_some() {
            self.offset += 1;
        }
    }
}

impl Volume {
    pub async fn list(
        &self,
        ino: u64,
        handle: u64,
        offset: u64,
        reply: &mut ReplyDirectory,
    ) -> Result<()> {
        let cursor = self.listings.cursors.lock().get(&handle).cloned().ok_or(Errno::EBADF)?;
        let mut cursor = cursor.lock().await;
        if offset == 0 || offset < cursor.offset {
            *cursor = Cursor::new();
        }
        cursor.skip_to(offset);
        while cursor.entries.is_empty()
            && let Some(after) = &cursor.after
        {
            let _names = self.names.read().await;
            let prefix = self.inodes().get(ino)?.key()?.to_owned();
            let (delimiter, after) = ("/".to_owned(), format!("{prefix}{after}"));
            let query = ListQuery { prefix: prefix.clone(), delimiter, after, max: PAGE_KEYS };
            cursor.extend(&prefix, self.bucket.list(query).await.map_err(errno)?);
            cursor.skip_to(offset);
        }
        for ((name, kind), next) in cursor.entries.iter().zip(cursor.offset + 1..) {
            if reply.add(UNKNOWN_INODE, next, *kind, name) {
                break;
            }
        }
        Ok(())
    }
}
