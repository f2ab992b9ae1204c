//! Writes a bundle's files beneath a directory and nowhere else.
//!
//! [`crate::archive`] has already refused every name that leads outside. As a
//! second barrier files are created relative to directory handles that were
//! opened component by component without following links, in a new directory
//! that is renamed into place once all is on the disk.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rung_system::durable;
use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, RawMode, Uid};
use rustix::io::Errno;

use crate::archive::{ArchiveError, Item, Limits, Summary, visit_with_attributes};
use crate::owners::{Attributes, Ownership};

/// A release is for one user alone: it holds the app's variables, and files that were
/// private where it was packed.
const DIRECTORY_MODE: RawMode = 0o700;
const FILE_MODE: RawMode = 0o600;

/// User and group that files are given to; the caller's own if absent.
pub type Owner = Option<(u32, u32)>;

/// Unpacks `bundle` into the new directory `target`. Its parent must exist.
/// Files get mode 0600 or 0700 and belong to the caller.
///
/// # Errors
/// When the archive is refused or cannot be written; nothing is left behind
/// then. A `target` that exists is an error.
pub fn unpack<R: Read>(bundle: R, target: &Path, limits: &Limits) -> Result<Summary, ArchiveError> {
    unpack_if(bundle, target, limits, Ownership::Single(None), |_| Ok(()))
}

/// Like [`unpack`], but gives all of it to `owner`, and asks `accept` about the reader's
/// end state before the directory gets its name.
pub(crate) fn unpack_if<R: Read>(
    mut bundle: R,
    target: &Path,
    limits: &Limits,
    owner: Ownership,
    accept: impl FnOnce(&mut R) -> Result<(), ArchiveError>,
) -> Result<Summary, ArchiveError> {
    let building = Building::create(target)?;
    let root = building.open()?;
    let summary = visit_with_attributes(&mut bundle, limits, &mut |item, attributes| {
        write_item(&root, owner, item, attributes)
    })?;
    accept(&mut bundle)?;
    if let Some((uid, gid)) = owner.of(0, 0) {
        let ids = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
        rustix::fs::fchown(&root, ids.0, ids.1)
            .map_err(|e| write_error(&building.path, e.into()))?;
    }
    // One flush of the whole file system instead of one for each file: after a
    // power cut a release directory is either absent or complete.
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(&root).map_err(|e| write_error(&building.path, e.into()))?;
    #[cfg(not(target_os = "linux"))]
    rustix::fs::sync();
    building.rename(target)?;
    Ok(summary)
}

/// Compares an unpacked bundle with the archive, and returns the paths that are missing or differ.
/// Those in `rewrite` are replaced instead.
pub(crate) fn compare(
    mut bundle: impl Read,
    target: &Path,
    limits: &Limits,
    owner: Ownership,
    rewrite: &BTreeSet<String>,
) -> Result<BTreeSet<String>, ArchiveError> {
    let root = OwnedFd::from(File::open(target).map_err(|error| write_error(target, error))?);
    let mut damaged = BTreeSet::new();
    visit_with_attributes(&mut bundle, limits, &mut |mut item, attributes| {
        let (Item::Directory { path } | Item::File { path, .. } | Item::Symlink { path, .. }) =
            item;
        let parent = open_parent(&root, path);
        if rewrite.contains(path) {
            // If it remains, creating it fails.
            let _ =
                parent.and_then(|(dir, name)| rustix::fs::unlinkat(dir, name, AtFlags::empty()));
            return write_item(&root, owner, item, attributes);
        }
        if !parent.is_ok_and(|(dir, name)| is_intact(&dir, name, &mut item).unwrap_or(false)) {
            damaged.insert(path.to_owned());
        }
        if let Item::File { content, .. } = item {
            io::copy(content, &mut io::sink()).map_err(ArchiveError::Damaged)?;
        }
        Ok(())
    })?;
    Ok(damaged)
}

fn is_intact(parent: &OwnedFd, name: &str, item: &mut Item<'_>) -> io::Result<bool> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let open = || rustix::fs::openat(parent, name, flags, Mode::empty()).map(File::from);
    Ok(match item {
        Item::Directory { .. } => open()?.metadata()?.is_dir(),
        Item::Symlink { target, .. } => {
            rustix::fs::readlinkat(parent, name, Vec::new())?.as_bytes() == target.as_bytes()
        }
        Item::File { content, .. } => {
            let (mut packed, mut found) = (blake3::Hasher::new(), blake3::Hasher::new());
            packed.update_reader(content)?;
            found.update_reader(open()?.take(packed.count() + 1))?.finalize() == packed.finalize()
        }
    })
}

fn write_error(path: &Path, source: io::Error) -> ArchiveError {
    ArchiveError::Write { path: path.display().to_string(), source }
}

/// A directory that disappears unless it is renamed.
struct Building {
    path: PathBuf,
    done: bool,
}

impl Building {
    fn create(target: &Path) -> Result<Self, ArchiveError> {
        use std::os::unix::fs::DirBuilderExt;
        let path = crate::store::temporary_beside(target);
        fs::DirBuilder::new().mode(0o700).create(&path).map_err(|e| write_error(&path, e))?;
        Ok(Self { path, done: false })
    }

    fn open(&self) -> Result<OwnedFd, ArchiveError> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::RDONLY;
        rustix::fs::openat(CWD, &self.path, flags, Mode::empty())
            .map_err(|e| write_error(&self.path, e.into()))
    }

    fn rename(mut self, target: &Path) -> Result<(), ArchiveError> {
        let error = |e: Errno| write_error(target, e.into());
        rustix::fs::chmod(&self.path, Mode::from_raw_mode(DIRECTORY_MODE)).map_err(error)?;
        rustix::fs::renameat_with(CWD, &self.path, CWD, target, rustix::fs::RenameFlags::NOREPLACE)
            .map_err(error)?;
        self.done = true;
        durable::sync_parent(target).map_err(|e| write_error(target, e))
    }
}

impl Drop for Building {
    fn drop(&mut self) {
        if !self.done {
            // What stays behind is removed when the store is opened again.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

fn write_item(
    root: &OwnedFd,
    owner: Ownership,
    item: Item<'_>,
    attributes: Attributes,
) -> Result<(), ArchiveError> {
    let path = match &item {
        Item::Directory { path } | Item::File { path, .. } | Item::Symlink { path, .. } => *path,
    };
    let error = |source: io::Error| write_error(Path::new(path), source);
    let (parent, name) = open_parent(root, path).map_err(|e| error(e.into()))?;
    let kept = matches!(owner, Ownership::Mapped(_)).then_some(attributes);
    let mode = |mask: u32, default| {
        Mode::from_raw_mode(kept.map_or(default, |it| (it.mode & mask) as RawMode))
    };
    match item {
        Item::Directory { .. } => {
            let mode = mode(0o3777, DIRECTORY_MODE);
            rustix::fs::mkdirat(&parent, name, mode).map_err(|e| error(e.into()))?;
            // The umask may have taken bits away that the app's user needs.
            rustix::fs::chmodat(&parent, name, mode, AtFlags::empty())
                .map_err(|e| error(e.into()))?;
        }
        Item::Symlink { target, .. } => {
            rustix::fs::symlinkat(target, &parent, name).map_err(|e| error(e.into()))?;
        }
        Item::File { executable, content, .. } => {
            let flags =
                OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let fd = rustix::fs::openat(&parent, name, flags, Mode::from_raw_mode(FILE_MODE))
                .map_err(|e| error(e.into()))?;
            let mut file = File::from(fd);
            copy(content, &mut file, path)?;
            if let Some(time) =
                kept.and_then(|it| UNIX_EPOCH.checked_add(Duration::from_secs(it.mtime)))
            {
                file.set_modified(time).map_err(error)?;
            }
            // First, so that a set-user-ID file never belongs to the node.
            if let Some((uid, gid)) = owner.of(attributes.uid, attributes.gid) {
                std::os::unix::fs::fchown(&file, Some(uid), Some(gid)).map_err(error)?;
            }
            let mode = mode(0o6777, if executable { DIRECTORY_MODE } else { FILE_MODE });
            return rustix::fs::fchmod(&file, mode).map_err(|e| error(e.into()));
        }
    }
    let Some((uid, gid)) = owner.of(attributes.uid, attributes.gid) else { return Ok(()) };
    let (uid, gid) = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
    rustix::fs::chownat(&parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)
        .map_err(|e| error(e.into()))
}

/// Copies and tells a damaged bundle from a disk that does not take the bytes.
fn copy(content: &mut dyn Read, file: &mut File, path: &str) -> Result<(), ArchiveError> {
    use std::io::Write;
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let count = content.read(&mut buffer).map_err(ArchiveError::Damaged)?;
        if count == 0 {
            return Ok(());
        }
        file.write_all(&buffer[..count]).map_err(|e| write_error(Path::new(path), e))?;
    }
}

/// The directory that `path` is created in, reached without following a link.
fn open_parent<'a>(root: &OwnedFd, path: &'a str) -> Result<(OwnedFd, &'a str), Errno> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::PATH;
    let mut directory = rustix::io::fcntl_dupfd_cloexec(root.as_fd(), 0)?;
    let mut rest = path;
    while let Some((first, after)) = rest.split_once('/') {
        directory = rustix::fs::openat(&directory, first, flags, Mode::empty())?;
        rest = after;
    }
    Ok((directory, rest))
}
