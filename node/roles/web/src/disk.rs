//! An app that fills the disk ends before the databases and logs of its node do.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Most of the disk that apps leave to the node.
const MOST_KEPT: u64 = 1 << 30;
/// Most files that are looked at.
const MOST_FILES: usize = 1_000_000;
const MEBIBYTE: u64 = 1 << 20;

/// Refuses an app whose `folders` hold much while the disk is nearly full. What is in
/// `release` is not its fault: the folders hold a copy of it. Blocks on the disk.
///
/// # Errors
/// Says how much it has written.
pub(crate) fn check(folders: &Path, release: &[PathBuf]) -> Result<(), String> {
    // Without an answer there is nothing to say.
    let Ok(disk) = rustix::fs::statvfs(folders) else { return Ok(()) };
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let (free, kept) = (bytes(disk.f_bavail), (bytes(disk.f_blocks) / 20).min(MOST_KEPT));
    if free >= kept {
        return Ok(());
    }
    let written = size(folders).saturating_sub(release.iter().map(|layer| size(layer)).sum());
    if written < kept {
        return Ok(());
    }
    let (written, free) = (written / MEBIBYTE, free / MEBIBYTE);
    Err(format!("it has written {written} MiB into its folders, and the disk has {free} MiB left"))
}

/// What the files below a folder take. Links are not followed.
pub(crate) fn size(folder: &Path) -> u64 {
    let mut folders = vec![folder.to_owned()];
    let (mut files, mut blocks) = (0, 0u64);
    while let Some(folder) = folders.pop() {
        // What is removed meanwhile takes nothing.
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        for entry in entries {
            files += 1;
            if files > MOST_FILES {
                return blocks * 512;
            }
            let Ok(metadata) = entry.metadata() else { continue };
            blocks = blocks.saturating_add(metadata.blocks());
            if metadata.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    blocks * 512
}
