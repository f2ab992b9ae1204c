//! Room on the disk for the node's own start.
//!
//! A node whose log finds no room ends, and to start again it needs some. So it first
//! removes what its apps wrote beside their releases, and then gives up a file that it
//! keeps for this.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use rung_host::machine::data_dir::DataDir;

/// Twice what a segment of the log takes: a start writes its last one anew.
const RESERVE: u64 = 128 << 20;
/// A smaller file system keeps no such file.
const SMALLEST_DISK: u64 = 4 << 30;

/// Makes room for this start, and keeps some for the next. A failure is no reason not to
/// start.
pub fn make_room(data: &DataDir) {
    if let Err(error) = rung_web::make_room(&data.join("web")) {
        tracing::warn!(%error, "cannot remove leftover app files");
    }
    if let Err(error) = keep(&data.join("reserve"), SMALLEST_DISK) {
        tracing::warn!(%error, "cannot reserve disk space for the next start");
    }
}

fn keep(path: &Path, smallest_disk: u64) -> io::Result<()> {
    let disk = statvfs(path.parent().unwrap_or(path))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let kept = fs::metadata(path).is_ok_and(|metadata| metadata.len() == RESERVE);
    if kept && free < RESERVE {
        tracing::warn!("the disk is full; using the space reserved for startup");
        return fs::remove_file(path);
    }
    let is_large = disk.f_blocks.saturating_mul(disk.f_frsize) >= smallest_disk;
    if kept || !is_large || free < 4 * RESERVE {
        return Ok(());
    }
    let file = File::create(path)?;
    let taken = fallocate(&file, FallocateFlags::empty(), 0, RESERVE);
    if taken.is_err() {
        // Half of it, or none, is of no use.
        fs::remove_file(path)?;
    }
    Ok(taken?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn room_is_kept_on_large_disks_only_and_is_really_taken() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("reserve");
        keep(&path, u64::MAX).unwrap();
        assert!(!path.exists());
        keep(&path, 0).unwrap();
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.len(), metadata.blocks() * 512 >= RESERVE), (RESERVE, true));
        keep(&path, 0).unwrap();
        assert!(path.exists());
    }
}
