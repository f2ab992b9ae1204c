//! Contents that identify their version in every block, and the blob files that hold them.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::check::objects::Contents;

const MAGIC: &[u8; 8] = b"\0attack\0";
const BLOCK_BYTES: usize = 512;
/// The smallest part of a multipart upload, except for the last one.
pub const PART_BYTES: usize = 5 << 20;

/// A version is a serial number and a size of at least 16 bytes.
pub fn version(serial: u64, size: usize) -> u64 {
    serial << 32 | size as u64
}

fn size_of(version: u64) -> usize {
    (version & 0xffff_ffff) as usize
}

pub fn body(version: u64) -> Vec<u8> {
    let mut body = Vec::with_capacity(size_of(version) + BLOCK_BYTES);
    while body.len() < size_of(version) {
        let offset = (body.len() as u64).to_le_bytes();
        let line = [*MAGIC, version.to_le_bytes(), offset, offset].concat();
        body.extend_from_slice(&line.repeat(BLOCK_BYTES / line.len()));
    }
    body.truncate(size_of(version));
    body
}

fn claimed_version(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.strip_prefix(MAGIC)?.first_chunk()?))
}

pub fn identify(bytes: &[u8]) -> Contents {
    let version = claimed_version(bytes).filter(|it| size_of(*it) == bytes.len());
    version.filter(|it| body(*it) == bytes).map_or(Contents::Mixed, Contents::Version)
}

/// The files below a directory that begin like a body or a part of one, with their versions.
pub fn blob_files(directory: &Path) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    // Files disappear meanwhile.
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let (path, mut start) = (entry.path(), [0; 16]);
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_dir() {
            found.extend(blob_files(&path));
        } else if kind.is_file() && File::open(&path).and_then(|mut it| it.read(&mut start)).is_ok()
        {
            found.extend(claimed_version(&start).map(|version| (path, version)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_body_is_a_version() {
        let (one, two) = (body(version(1, 2000)), body(version(2, 2000)));
        assert_eq!(identify(&one), Contents::Version(version(1, 2000)));
        let spliced = [&one[..1024], &two[1024..]].concat();
        let reordered = [&one[512..1024], &one[..512], &one[1024..]].concat();
        for bytes in [&spliced[..], &reordered, &one[..1999], &[]] {
            assert_eq!(identify(bytes), Contents::Mixed);
        }
    }
}
