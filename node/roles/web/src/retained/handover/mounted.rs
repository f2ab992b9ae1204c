//! Keeps a Compose service's changes to its mounted files when it restarts on the same node.
//!
//! Such a file is a copy in the service's layers, so a change belongs to one start. The next start
//! gets a hard link to it. Two starts that overlap then share the file, as with a bind mount.

use std::cmp::Reverse;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rung_api::soft::UnsavedFiles;
use rung_bundle::manifest::project::STAGING;
use rung_bundle::owners::Ownership;
use rung_isolation::directories::path_of;

use super::{HandoverError, Inheritance, Lineage, OnConflict, Transfer, in_app};
use crate::InstanceSpec;
use crate::retained::{InstanceFiles, running, stopped};
use crate::unsaved::FULL_SCAN;
use crate::volume::open_beneath;

/// Links the changes of the newest start with the same mounted files into the folders `private`.
pub(crate) fn inherit(
    base: &Path,
    spec: &InstanceSpec,
    private: &Path,
    ownership: Ownership,
) -> Result<(), HandoverError> {
    let Some(target) = InstanceFiles::open(private.to_owned()) else { return Ok(()) };
    let mut sources = running(base);
    sources.extend(stopped(base));
    sources.retain(|it| {
        it.path != target.path
            && it.app() == target.app()
            && UnsavedFiles::service_of(it.name()) == UnsavedFiles::service_of(target.name())
            // The top layer has the mounted files.
            && it.record.layers.first() == target.record.layers.first()
    });
    sources.sort_by_key(|it| Reverse(it.record.created_ms));
    let mut changes =
        sources.iter().map(|it| (it, changed_files(it))).filter(|it| !it.1.is_empty());
    let Some((source, files)) = changes.next() else { return Ok(()) };
    // A deploy stops for what a healthy start has written, but not for what each start generates.
    let guarded = source.scan(FULL_SCAN).files_in(&directory());
    if !guarded.is_empty() {
        target.write_list(&guarded)?;
    }
    let on_conflict = OnConflict::KeepData;
    let inheritance = Inheritance { since: spec.id, on_conflict, has_successor: false };
    let (lineage, target) = (&Lineage { base, spec, inheritance }, &target);
    let mut transfer =
        Transfer { lineage, source, target, ownership, is_shared: true, is_whole: true };
    files.iter().try_for_each(|path| transfer.move_path(path))?;
    // Otherwise a crash loop would retain the folders of every start.
    changes.filter(|it| it.0.expires_ms.is_some()).for_each(|it| it.0.release());
    Ok(())
}

/// The mounted files that a start has written at any time, or inherited.
pub(crate) fn changed_files(start: &InstanceFiles) -> Vec<PathBuf> {
    let directory = directory();
    let Ok(parent) = open_beneath(&start.path, directory.as_os_str().as_bytes()) else {
        return Vec::new();
    };
    let entries = fs::read_dir(path_of(&parent)).into_iter().flatten().flatten();
    let changed = entries.filter(|it| start.has_written(&it.path()));
    changed.map(|it| directory.join(it.file_name())).collect()
}

fn directory() -> PathBuf {
    in_app(STAGING).join("files")
}
