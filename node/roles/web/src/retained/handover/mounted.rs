//! Keeps a Compose service's changes to its mounted files when it restarts on the same node.
//!
//! Such a file is a copy in the service's layers, so a change belongs to one start. The next start
//! gets a hard link to it. Two starts that overlap then share the file, as with a bind mount.

use std::cmp::Reverse;
use std::path::Path;

use rung_api::soft::UnsavedFiles;
use rung_bundle::manifest::project::STAGING;
use rung_bundle::owners::Ownership;

use super::{HandoverError, Inheritance, Lineage, OnConflict, Transfer, in_app};
use crate::InstanceSpec;
use crate::retained::{InstanceFiles, running, stopped};
use crate::unsaved::FULL_SCAN;

/// Links the changed files of the newest start with the same layers into the new folders `private`.
pub(crate) fn inherit(
    base: &Path,
    spec: &InstanceSpec,
    private: &Path,
    ownership: Ownership,
) -> Result<(), HandoverError> {
    let Some(target) = InstanceFiles::open(private.to_owned()) else { return Ok(()) };
    let directory = in_app(STAGING).join("files");
    let mut sources = running(base);
    sources.extend(stopped(base));
    sources.retain(|it| {
        it.app() == target.app()
            && UnsavedFiles::service_of(it.name()) == UnsavedFiles::service_of(target.name())
            && it.record.layers == target.record.layers
            && it.path.join(&directory).exists()
    });
    sources.sort_by_key(|it| Reverse(it.record.created_ms));
    let mut changes = sources.iter().map(|it| (it, it.scan(FULL_SCAN).files_in(&directory)));
    let Some((source, files)) = changes.find(|it| !it.1.is_empty()) else { return Ok(()) };
    // They count as changed although this start has not written them.
    target.write_list(&files)?;
    let on_conflict = OnConflict::KeepData;
    let inheritance = Inheritance { since: spec.id, on_conflict, has_successor: false };
    let (lineage, target) = (&Lineage { base, spec, inheritance }, &target);
    let mut transfer =
        Transfer { lineage, source, target, ownership, is_shared: true, is_whole: true };
    files.iter().try_for_each(|path| transfer.move_path(path))
}
