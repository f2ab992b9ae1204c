//! Makes a directory match an index: [`prepare`], then [`chunk`] for each result, then [`finish`].
//!
//! No app can reach the directory yet, and links are created last, so plain paths are safe.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rung_bundle::owners::unassigned;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};

use super::index::{CHUNK_BYTES, Chunk, Content, Entry, Index, digest};

/// The free space that copies leave to the node's other stores.
const RESERVED_BYTES: u64 = 256 << 20;

fn join(root: &Path, path: &[u8]) -> PathBuf {
    root.join(OsStr::from_bytes(path))
}

/// # Errors
/// When writing this many bytes would nearly fill the disk.
pub fn require_space(path: &Path, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(path)?;
    let (free, needed) = (disk.f_bavail.saturating_mul(disk.f_frsize), bytes + RESERVED_BYTES);
    if free >= needed {
        return Ok(());
    }
    let message = format!("{} MiB are needed, and {} MiB are free", needed >> 20, free >> 20);
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

/// Creates, resizes and removes files. `old` is the directory's present index. Returns the chunks
/// that must be written.
///
/// # Errors
/// When the disk fails or lacks the space.
pub fn prepare(root: &Path, old: &Index, new: &Index) -> io::Result<Vec<Chunk>> {
    for (path, entry) in old.0.iter().rev() {
        match (&entry.content, new.0.get(path).map(|it| &it.content)) {
            (Content::Directory, Some(Content::Directory))
            | (Content::File { .. }, Some(Content::File { .. })) => {}
            (Content::Directory, _) => fs::remove_dir(join(root, path))?,
            _ => fs::remove_file(join(root, path))?,
        }
    }
    for (path, entry) in &new.0 {
        let old_size = old.0.get(path).and_then(Entry::file).map(|(size, _)| size);
        match entry.content {
            Content::Directory => fs::create_dir_all(join(root, path))?,
            Content::File { size, .. } if old_size != Some(size) => {
                File::options().append(true).create(true).open(join(root, path))?.set_len(size)?;
            }
            _ => {}
        }
    }
    let (hole, mut growth) = (digest(&vec![0; CHUNK_BYTES as usize]), 0);
    let is_missing = |chunk: &Chunk| {
        let (_, digests) = old.0.get(&chunk.path).and_then(Entry::file).unwrap_or_default();
        let present = *digests.get((chunk.offset / CHUNK_BYTES) as usize).unwrap_or(&hole);
        if present == hole && chunk.digest != hole {
            growth += chunk.length;
        }
        present != chunk.digest
    };
    let missing = new.chunks().filter(is_missing).collect();
    require_space(root, growth).map(|()| missing)
}

/// # Errors
/// When the disk fails.
pub fn chunk(root: &Path, chunk: &Chunk, bytes: &[u8]) -> io::Result<()> {
    File::options().write(true).open(join(root, &chunk.path))?.write_all_at(bytes, chunk.offset)
}

/// Creates the links, and sets owners, permissions and modification times.
///
/// # Errors
/// When the disk fails.
pub fn finish(root: &Path, index: &Index) -> io::Result<()> {
    for (path, entry) in &index.0 {
        match &entry.content {
            Content::Symlink(target) => symlink(OsStr::from_bytes(target), join(root, path))?,
            Content::HardLink(target) => fs::hard_link(join(root, target), join(root, path))?,
            Content::Directory | Content::File { .. } => {}
        }
    }
    for (path, entry) in index.0.iter().rev() {
        let (path, (tv_sec, tv_nsec)) = (join(root, path), entry.modified);
        if let Some((uid, gid)) = entry.owner
            && let Err(error) = lchown(&path, Some(unassigned(uid)), Some(unassigned(gid)))
            && !matches!(error.raw_os_error(), Some(libc::EPERM | libc::EINVAL))
        {
            // A node that lacks these IDs runs the image as one user anyway.
            return Err(error);
        }
        let time = Timespec { tv_sec, tv_nsec };
        let times = Timestamps { last_access: time, last_modification: time };
        rustix::fs::utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        if !matches!(entry.content, Content::Symlink(_)) {
            fs::set_permissions(path, Permissions::from_mode(entry.permissions()))?;
        }
    }
    Ok(())
}
