//! Indexes a directory, and reads only the files that may have changed since the last scan.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Weak;

use rung_bundle::owners::inner;
use rung_proto::Digest;
use serde_bytes::ByteBuf;

use super::index::{CHUNK_BYTES, Chunk, Content, Entry, Index, digest};
use super::open_beneath;
use crate::logs::now_ms;
use rung_isolation::directories::path_of;

/// Leaves space for the data directory within `PATH_MAX`.
const MAX_PATH_BYTES: usize = 3000;
/// An upper bound on the encoding of an entry or a chunk, without its path.
const ITEM_BYTES: u64 = 128;
/// A more recent change time may be shared by a later write, or belong to one in progress.
const SETTLED_SECONDS: i64 = 2;
/// ext4, XFS and Btrfs update the change time at the first write to a clean, mapped page.
const RELIABLE_FILE_SYSTEMS: [i128; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

/// Receives the chunks that a scan reads.
pub trait Sink {
    fn has(&self, digest: Digest) -> bool;
    fn put(&mut self, digest: Digest, bytes: &[u8]) -> io::Result<()>;
}

/// A sink that needs no chunk.
pub struct Discard;

impl Sink for Discard {
    fn has(&self, _: Digest) -> bool {
        true
    }

    fn put(&mut self, _: Digest, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

/// The inode, size and change time of a file.
type Version = (u64, u64, i64, i64);

/// The cache of one directory.
#[derive(Default)]
pub struct Scanner {
    /// A scan is interrupted once this has no owner.
    pub caller: Weak<()>,
    files: HashMap<Version, Vec<Digest>>,
    /// A file that was last changed before this second has no dirty page, so that any write,
    /// including one through `mmap`, changes its version. Only such files are cached.
    clean_before: i64,
}

struct Scan<'a> {
    scanner: &'a Scanner,
    sink: &'a mut dyn Sink,
    files: HashMap<Version, Vec<Digest>>,
    /// The first path of each inode that has several.
    links: HashMap<u64, ByteBuf>,
    index_bytes: u64,
}

impl Scanner {
    /// Scans a directory that may be changing. The result need not be a state that ever existed.
    ///
    /// # Errors
    /// When the disk or the sink fails, or the directory exceeds a limit.
    pub fn scan_live(&mut self, root: &Path, sink: &mut dyn Sink) -> io::Result<Index> {
        let (directory, now) = (File::open(root)?, (now_ms() / 1000).cast_signed());
        if RELIABLE_FILE_SYSTEMS.contains(&rustix::fs::fstatfs(&directory)?.f_type.into()) {
            rustix::fs::syncfs(&directory)?;
            self.clean_before = now - SETTLED_SECONDS;
        }
        self.scan(root, sink, true)
    }

    /// Scans a directory that no process is changing.
    ///
    /// # Errors
    /// Also when a file disappears.
    pub fn scan_quiet(&mut self, root: &Path, sink: &mut dyn Sink) -> io::Result<Index> {
        self.scan(root, sink, false)
    }

    fn scan(&mut self, root: &Path, sink: &mut dyn Sink, is_live: bool) -> io::Result<Index> {
        let (files, links) = (HashMap::new(), HashMap::new());
        let mut scan = Scan { scanner: self, sink, files, links, index_bytes: 0 };
        let (mut index, mut pending) = (Index::default(), vec![Vec::new()]);
        while let Some(prefix) = pending.pop() {
            let opened =
                open_beneath(root, &prefix).and_then(|it| Ok((fs::read_dir(path_of(&it))?, it)));
            let Some((children, parent)) = tolerate(opened, &prefix, is_live)? else { continue };
            for child in children {
                let Some(child) = tolerate(child, &prefix, is_live)? else { break };
                let path = [&prefix[..], child.file_name().as_bytes()].concat();
                let entry = tolerate(scan.entry(&parent, &child, &path), &path, is_live)?;
                let Some(entry) = entry.flatten() else { continue };
                if entry.content == Content::Directory {
                    pending.push([&path[..], b"/"].concat());
                }
                index.0.insert(path.into(), entry);
            }
        }
        self.files = scan.files;
        Ok(index)
    }
}

impl Scan<'_> {
    /// `None` for a socket or a FIFO.
    fn entry(
        &mut self,
        parent: &File,
        child: &fs::DirEntry,
        path: &[u8],
    ) -> io::Result<Option<Entry>> {
        let metadata = child.metadata()?;
        self.charge(path)?;
        let content = if metadata.is_dir() {
            Content::Directory
        } else if metadata.is_symlink() {
            Content::Symlink(fs::read_link(child.path())?.into_os_string().into_vec().into())
        } else if !metadata.is_file() {
            return Ok(None);
        } else if let Some(first) = self.links.get(&metadata.ino()).filter(|it| it[..] != *path) {
            Content::HardLink(first.clone())
        } else {
            let open = || open_beneath(&path_of(parent), child.file_name().as_bytes());
            let file = self.file(&metadata, open, path)?;
            if metadata.nlink() > 1 {
                self.links.insert(metadata.ino(), ByteBuf::from(path));
            }
            file
        };
        if let Content::Symlink(target) | Content::HardLink(target) = &content {
            self.charge(target)?;
        }
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        let owner = Some((inner(metadata.uid()), inner(metadata.gid()))).filter(|it| *it != (0, 0));
        Ok(Some(Entry { mode: metadata.mode() & 0o3777, owner, modified, content }))
    }

    fn file(
        &mut self,
        listed: &Metadata,
        open: impl FnOnce() -> io::Result<File>,
        path: &[u8],
    ) -> io::Result<Content> {
        let version = |it: &Metadata| (it.ino(), it.len(), it.ctime(), it.ctime_nsec());
        if let Some(chunks) = self.scanner.files.get(&version(listed))
            && chunks.iter().all(|it| self.sink.has(*it))
        {
            chunks.iter().try_for_each(|_| self.charge(path))?;
            self.files.insert(version(listed), chunks.clone());
            return Ok(Content::File { size: listed.len(), chunks: chunks.clone() });
        }
        let (file, mut size, mut chunks) = (open()?, 0, Vec::new());
        let opened = file.metadata()?;
        // A short read means that the file was truncated.
        while size < opened.len() && size.is_multiple_of(CHUNK_BYTES) {
            self.charge(path)?;
            let bytes = read_at(&file, size, opened.len() - size)?;
            if bytes.is_empty() {
                break;
            }
            let digest = digest(&bytes);
            if !self.sink.has(digest) {
                self.sink.put(digest, &bytes).map_err(io::Error::other)?;
            }
            size += bytes.len() as u64;
            chunks.push(digest);
        }
        if opened.ctime() < self.scanner.clean_before {
            self.files.insert(version(&opened), chunks.clone());
        }
        Ok(Content::File { size, chunks })
    }

    /// Accounts for one entry or chunk.
    fn charge(&mut self, path: &[u8]) -> io::Result<()> {
        self.index_bytes += ITEM_BYTES + path.len() as u64;
        if self.scanner.caller.strong_count() == 0 {
            Err(io::ErrorKind::Interrupted.into())
        } else if path.len() > MAX_PATH_BYTES {
            Err(io::Error::other(format!("a path is longer than {MAX_PATH_BYTES} bytes")))
        } else if self.index_bytes >= Index::MAX_BYTES {
            Err(io::Error::other("the volume exceeds about a million files or 2 TiB"))
        } else {
            Ok(())
        }
    }
}

/// Skips a path that a running app has removed or replaced. Other errors get the path.
fn tolerate<T>(result: io::Result<T>, path: &[u8], is_live: bool) -> io::Result<Option<T>> {
    use libc::{EINVAL, EISDIR, ELOOP, ENOENT, ENOTDIR, ENXIO, ESPIPE};
    result.map(Some).or_else(|error| match error.raw_os_error() {
        Some(EINVAL | EISDIR | ELOOP | ENOENT | ENOTDIR | ENXIO | ESPIPE) if is_live => Ok(None),
        _ => {
            let path = path[..path.len().min(200)].escape_ascii();
            Err(io::Error::new(error.kind(), format!("{path}: {error}")))
        }
    })
}

fn read_at(mut file: &File, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let length = length.min(CHUNK_BYTES);
    let mut bytes = Vec::with_capacity(length as usize);
    file.seek(SeekFrom::Start(offset))?;
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The present content at a chunk's position, which is empty if its file is gone.
///
/// # Errors
/// When the disk fails.
pub fn read_chunk(root: &Path, chunk: &Chunk) -> io::Result<Vec<u8>> {
    let read =
        open_beneath(root, &chunk.path).and_then(|it| read_at(&it, chunk.offset, chunk.length));
    tolerate(read, &chunk.path, true).map(Option::unwrap_or_default)
}
