//! Copies retained files into a new directory of a volume.
//!
//! The app controls both trees, and the node may be root. The source is read through descriptors,
//! no link is followed, and the target is out of the app's reach until it is complete.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use crate::volume::open_beneath;
use rung_isolation::directories::path_of;

const MAX_DEPTH: usize = 128;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AdoptError {
    #[error("the files {0} are no longer retained; see `ctl events`, and deploy again")]
    Missing(String),
    #[error("cannot copy the retained files into the volume: {0}")]
    Io(#[from] io::Error),
}

fn find(base: &Path, app: &str, id: &str) -> Result<PathBuf, AdoptError> {
    let name = id.rsplit('/').next();
    let mut all = super::stopped(base).into_iter();
    let files = all.find(|it| it.app() == app && Some(it.name()) == name && !it.is_evicted());
    Ok(files.ok_or_else(|| AdoptError::Missing(id.to_owned()))?.path)
}

/// Whether an instance may have written to `dir`.
pub(crate) fn has_changes(base: &Path, app: &str, id: &str, dir: &str) -> Result<bool, AdoptError> {
    let source = open_beneath(&find(base, app, id)?.join("app"), dir.as_bytes());
    Ok(!source.is_err_and(|it| it.kind() == io::ErrorKind::NotFound))
}

/// Applies an instance's changes in `dir` to `target`, which has the files of the release.
pub(crate) fn adopt(
    base: &Path,
    app: &str,
    id: &str,
    dir: &str,
    target: &Path,
) -> Result<(), AdoptError> {
    let path = find(base, app, id)?;
    let source = match open_beneath(&path.join("app"), dir.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        source => source?,
    };
    if !source.metadata()?.is_dir() {
        return Ok(());
    }
    // Without an overlay, the folder is a complete copy.
    if !path.join("work").exists() {
        remove(target)?;
    }
    Ok(merge(&source, target, 0)?)
}

fn merge(mut source: &File, target: &Path, depth: usize) -> io::Result<()> {
    let metadata = source.metadata()?;
    let has = |attribute: &str| rustix::fs::fgetxattr(source, attribute, &mut [0_u8; 256]).is_ok();
    if depth > MAX_DEPTH || has("trusted.overlay.redirect") {
        return Err(io::Error::other(
            "they are nested too deeply, or rename a part of the release",
        ));
    } else if metadata.is_dir() {
        if has("trusted.overlay.opaque") || !target.symlink_metadata().is_ok_and(|it| it.is_dir()) {
            remove(target)?;
            fs::create_dir(target)?;
        }
        merge_entries(source, target, depth)?;
    } else if has("trusted.overlay.metacopy") {
        // Its contents are those of the release.
        return Ok(());
    } else {
        remove(target)?;
        let mut copy = File::create_new(target)?;
        let (free, reserve) = super::space(target)?;
        if metadata.len() > free.saturating_sub(reserve / 2) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        io::copy(&mut source, &mut copy)?;
        copy.set_modified(metadata.modified()?)?;
    }
    lchown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(target, Permissions::from_mode(metadata.mode() & 0o1777))
}

fn merge_entries(source: &File, target: &Path, depth: usize) -> io::Result<()> {
    for entry in fs::read_dir(path_of(source))? {
        let entry = entry?;
        let (name, metadata) = (entry.file_name(), entry.metadata()?);
        let target = target.join(&name);
        if metadata.is_dir() || metadata.is_file() {
            merge(&open_beneath(&path_of(source), name.as_bytes())?, &target, depth + 1)?;
            continue;
        }
        // An overlay marks a deleted file with a device.
        remove(&target)?;
        if metadata.is_symlink() {
            symlink(fs::read_link(entry.path())?, &target)?;
            lchown(&target, Some(metadata.uid()), Some(metadata.gid()))?;
        }
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        _ => fs::remove_file(path),
    }
}
