//! Copies the files that a release ships in a shared directory, which the mount would hide.
//!
//! Apps depend on them: an `.htaccess` protects uploads, and a skeleton of empty directories is
//! often not created on demand.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags};

use super::Cause;
use crate::procfs;

/// Each is looked up in the bucket at every start.
pub(super) const MAX_ENTRIES: usize = 1000;

/// Never replaces a file. Other instances may be copying the same files.
pub(super) fn copy_missing(release: &Path, shared: &Path) -> Result<(), Cause> {
    for (path, kind) in entries(release)? {
        let (from, to) = (release.join(&path), shared.join(&path));
        let copied = match fs::symlink_metadata(&to) {
            Err(error) if error.kind() == ErrorKind::NotFound => copy(&from, &to, kind),
            found => found.map(drop),
        };
        // The app may have replaced a directory or made it read-only, and some links are refused.
        let harmless =
            [ErrorKind::AlreadyExists, ErrorKind::NotADirectory, ErrorKind::PermissionDenied];
        match copied {
            Err(error) if harmless.contains(&error.kind()) => {}
            // The app must be able to start, so that it can delete files.
            Err(error) if error.kind() == ErrorKind::QuotaExceeded => {
                eprintln!("rung: cannot copy the release's {to:?} into the bucket: {error}");
                break;
            }
            copied => copied.map_err(|source| Cause::Copy { path, source })?,
        }
    }
    Ok(())
}

/// Relative paths, each after its parent.
fn entries(release: &Path) -> Result<Vec<(PathBuf, fs::FileType)>, Cause> {
    let (mut entries, mut directories) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        let failed = |source| Cause::Copy { path: directory.clone(), source };
        for entry in fs::read_dir(release.join(&directory)).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let (path, kind) = (directory.join(entry.file_name()), entry.file_type());
            let kind = kind.map_err(failed)?;
            directories.extend(kind.is_dir().then(|| path.clone()));
            entries.push((path, kind));
            if entries.len() > MAX_ENTRIES {
                return Err(Cause::TooManyFiles);
            }
        }
    }
    Ok(entries)
}

fn copy(from: &Path, to: &Path, kind: fs::FileType) -> io::Result<()> {
    if kind.is_dir() {
        return fs::create_dir(to);
    }
    if kind.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    }
    // Under its final name, an interrupted copy would never be completed.
    let temporary = to.with_file_name(format!(".rung-{}", procfs::unique_id()));
    let copied = write_copy(from, &temporary).and_then(|()| {
        Ok(rustix::fs::renameat_with(CWD, &temporary, CWD, to, RenameFlags::NOREPLACE)?)
    });
    copied.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

fn write_copy(from: &Path, to: &Path) -> io::Result<()> {
    let (mut source, mut target) = (File::open(from)?, File::create_new(to)?);
    io::copy(&mut source, &mut target)?;
    target.set_permissions(source.metadata()?.permissions())?;
    target.sync_all()
}
