//! The format of a cache file.
//!
//! ```text
//! body | metadata | length of the metadata (u32) | its CRC-32 | magic
//! ```
//!
//! The metadata holds the file's ID, the cache key, the headers, and a CRC-32 for each block of
//! the body. It comes last because these are known last.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::DiskBody;
use crate::encoding::{Decoder, Encoder};
use crate::object::{Content, Object};

/// Bytes of the body that one checksum covers.
pub const BLOCK: u64 = 256 * 1024;
/// Changes with the format, and with the rules for what may be stored. Other files are deleted.
const MAGIC: &[u8; 8] = b"rungcdn2";
const FOOTER: u64 = 16;
/// Enough for the checksums of a body of 2 TiB.
const MAX_METADATA: u64 = 64 << 20;

/// A cache key and its response.
pub type Stored = (Box<[u8]>, Arc<Object>);

pub fn path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{id:016x}"))
}

/// The name of a file until it is complete.
pub fn temporary_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{id:016x}.tmp"))
}

pub fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the file does not match its checksum")
}

/// Writes everything that follows the body.
pub fn write_metadata(
    file: &File,
    key: &[u8],
    object: &Object,
    body: &DiskBody,
    checksums: &[u32],
) -> io::Result<()> {
    let mut bytes = encode(body.id, key, checksums, object);
    let (length, checksum) = (bytes.len() as u32, crc32fast::hash(&bytes));
    bytes.extend(length.to_le_bytes().iter().chain(&checksum.to_le_bytes()).chain(MAGIC));
    file.write_all_at(&bytes, body.length)?;
    file.set_len(body.length + bytes.len() as u64)
}

/// Reads the metadata of the file `id`. The body is verified later, as it is served.
pub fn read_metadata(file: &File, id: u64) -> io::Result<Stored> {
    let end = file.metadata()?.len().checked_sub(FOOTER).ok_or_else(damaged)?;
    let mut footer = [0; FOOTER as usize];
    file.read_exact_at(&mut footer, end)?;
    let (size, checksum) = parse_footer(footer, end).ok_or_else(damaged)?;
    let mut metadata = vec![0; size as usize];
    file.read_exact_at(&mut metadata, end - size)?;
    if crc32fast::hash(&metadata) != checksum {
        return Err(damaged());
    }
    decode(&metadata, id, end - size).ok_or_else(damaged)
}

/// Returns the size and the checksum of the metadata, which ends at offset `end`.
fn parse_footer(footer: [u8; FOOTER as usize], end: u64) -> Option<(u64, u32)> {
    let [l0, l1, l2, l3, c0, c1, c2, c3, magic @ ..] = footer;
    let size = u64::from(u32::from_le_bytes([l0, l1, l2, l3]));
    let is_valid = magic == *MAGIC && size <= MAX_METADATA.min(end);
    is_valid.then_some((size, u32::from_le_bytes([c0, c1, c2, c3])))
}

fn encode(id: u64, key: &[u8], checksums: &[u32], object: &Object) -> Vec<u8> {
    let mut out = Encoder::default();
    out.number(id);
    out.bytes(key);
    out.bytes(&checksums.iter().flat_map(|sum| sum.to_le_bytes()).collect::<Vec<u8>>());
    object.encode(&mut out);
    out.finish()
}

fn decode(metadata: &[u8], id: u64, length: u64) -> Option<Stored> {
    let mut input = Decoder::new(metadata);
    input.number().filter(|own| *own == id)?;
    let key = input.bytes()?;
    let (checksums, _) = input.bytes()?.as_chunks::<4>();
    if checksums.len() as u64 != length.div_ceil(BLOCK) {
        return None;
    }
    let body = DiskBody::new(id, length);
    body.set_checksums(checksums.iter().map(|sum| u32::from_le_bytes(*sum)).collect());
    let object = Object::decode(&mut input, Content::Disk(Arc::new(body)))?;
    Some((key.into(), Arc::new(object)))
}

/// Parses a cache file for the fuzzer, which cannot guess its ID or the checksum of its metadata.
/// Returns whether the file is accepted.
///
/// # Panics
/// When accepted metadata does not round trip.
#[doc(hidden)]
pub fn parse_any(file: &[u8]) -> bool {
    let parse = || {
        let (rest, footer) = file.split_last_chunk()?;
        let (size, _) = parse_footer(*footer, rest.len() as u64)?;
        let (body, metadata) = rest.split_at(rest.len() - size as usize);
        let (id, length) = (Decoder::new(metadata).number()?, body.len() as u64);
        let normalize = |metadata: &[u8]| {
            let (key, object) = decode(metadata, id, length)?;
            object.head.respond(&[], false, body.len(), id);
            Some(encode(id, &key, object.disk_body()?.checksums()?, &object))
        };
        let normalized = normalize(metadata)?;
        assert_eq!(normalize(&normalized).as_ref(), Some(&normalized));
        Some(())
    };
    parse().is_some()
}
