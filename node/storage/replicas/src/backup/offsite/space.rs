//! Keeps the scratch files of restores from filling the disk of a live node.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::path::Path;

use rung_pages::{PAGE_BYTES, SnapshotHeader};
use rung_proto::{Code, Failure};

use super::disk_failure;

/// Left free for the live stores on the same disk.
const RESERVED_BYTES: u64 = 256 << 20;

/// Checks that `bytes` more fit on the file system of a path. It blocks.
///
/// # Errors
/// When less than the reserve would be left.
pub fn require_space(path: &Path, bytes: u64) -> Result<(), Failure> {
    let disk = rustix::fs::statvfs(path).map_err(|error| disk_failure(error.into()))?;
    check(disk.f_bavail.saturating_mul(disk.f_frsize), bytes)
}

fn check(free: u64, bytes: u64) -> Result<(), Failure> {
    if free >= bytes.saturating_add(RESERVED_BYTES) {
        return Ok(());
    }
    let (needed, free, reserved) = (bytes.div_ceil(1 << 20), free >> 20, RESERVED_BYTES >> 20);
    Err(Failure::new(Code::DiskFull, "the node has too little disk space for a restore")
        .because(format!(
            "the next step needs {needed} MiB and a reserve of {reserved} MiB, but {free} MiB are free"
        ))
        .next("free up space on the node, or enlarge its disk"))
}

/// The decompressed size of a file from an offset on. Damage is left for the replay to report.
pub(super) fn decompressed_bytes(path: &Path, offset: u64) -> Result<u64, Failure> {
    Ok(io::copy(&mut decoder(path, offset)?, &mut io::sink()).unwrap_or(0))
}

/// The size of the database in a compressed snapshot at an offset, from its header alone.
pub(super) fn database_bytes(path: &Path, offset: u64) -> Result<u64, Failure> {
    let pages = SnapshotHeader::read(&mut decoder(path, offset)?).map_or(0, |header| header.size);
    Ok(u64::from(pages) * PAGE_BYTES as u64)
}

fn decoder(path: &Path, offset: u64) -> Result<impl io::Read, Failure> {
    let mut file = File::open(path).map_err(disk_failure)?;
    file.seek(SeekFrom::Start(offset)).map_err(disk_failure)?;
    Ok(zstd::Decoder::new(file).map_err(disk_failure)?.single_frame())
}

/// The size of a file, or of all files below a directory.
pub(crate) fn stored_bytes(path: &Path) -> Result<u64, Failure> {
    let metadata = path.metadata().map_err(disk_failure)?;
    if !metadata.is_dir() {
        return Ok(metadata.len());
    }
    let entries = path.read_dir().map_err(disk_failure)?;
    entries.map(|entry| stored_bytes(&entry.map_err(disk_failure)?.path())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_must_leave_the_reserve_free() {
        assert!(check(RESERVED_BYTES + 5, 5).is_ok());
        assert_eq!(check(RESERVED_BYTES + 5, 6).unwrap_err().code, Code::DiskFull);
        assert!(check(RESERVED_BYTES, u64::MAX).is_err());
    }

    #[test]
    fn the_size_of_compressed_data_is_measured_after_a_header() {
        let dir = tempfile::tempdir().unwrap();
        let (path, data) =
            (dir.path().join("base"), zstd::encode_all(&[7_u8; 9000][..], 1).unwrap());
        std::fs::write(&path, [&b"head"[..], &data[..], b"tail"].concat()).unwrap();
        assert_eq!(decompressed_bytes(&path, 4).unwrap(), 9000);
        assert_eq!(stored_bytes(dir.path()).unwrap(), data.len() as u64 + 8);
    }
}
