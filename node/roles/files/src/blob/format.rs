//! The format of a blob, on disk and on the wire: frames of 1 MiB of data, each followed by its
//! BLAKE3 hash. The last frame may be shorter.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::str::FromStr;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(crate) const CHUNK_BYTES: u64 = 1 << 20;
pub(crate) const HASH_BYTES: usize = blake3::OUT_LEN;
const FRAME_BYTES: usize = CHUNK_BYTES as usize + HASH_BYTES;

/// Random, and never reused. It is printed as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct BlobId(u128);

#[derive(Debug, thiserror::Error)]
#[error("a blob id has 32 lower-case hexadecimal digits")]
pub struct InvalidBlobId;

impl BlobId {
    pub(crate) fn random() -> Self {
        Self(rand::random())
    }

    pub(crate) fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }

    pub(crate) fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for BlobId {
    type Err = InvalidBlobId;

    fn from_str(text: &str) -> Result<Self, InvalidBlobId> {
        let id = u128::from_str_radix(text, 16).ok().map(Self);
        id.filter(|id| id.to_string() == text).ok_or(InvalidBlobId)
    }
}

/// The bytes of one PUT or part.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Blob {
    pub id: BlobId,
    /// Without the hashes.
    pub size: u64,
}

impl Blob {
    /// The size with the hashes.
    pub fn file_size(self) -> u64 {
        self.size.saturating_add(self.frames() * HASH_BYTES as u64)
    }

    pub(crate) fn frames(self) -> u64 {
        self.size.div_ceil(CHUNK_BYTES)
    }

    pub(crate) fn frame_len(self, index: u64) -> usize {
        (self.size - index * CHUNK_BYTES).min(CHUNK_BYTES) as usize + HASH_BYTES
    }

    /// Finishes the hash of a frame's data and resets the hasher. The suffix binds the data to its
    /// blob and position; as a prefix it would misalign the input of BLAKE3's SIMD code.
    pub(crate) fn seal(self, index: u64, hasher: &mut blake3::Hasher) -> blake3::Hash {
        hasher.update(&self.id.to_bytes());
        hasher.update(&self.size.to_be_bytes()).update(&index.to_be_bytes());
        let hash = hasher.finalize();
        hasher.reset();
        hash
    }

    /// Fails with `InvalidData` if the frame is damaged.
    pub(crate) fn verify(self, index: u64, frame: &[u8]) -> io::Result<()> {
        let (data, hash) = frame.split_at(frame.len() - HASH_BYTES);
        if self.seal(index, blake3::Hasher::new().update(data)).as_bytes() == hash {
            return Ok(());
        }
        let why = format!("MiB {index} of blob {} does not match its checksum", self.id);
        Err(io::Error::new(io::ErrorKind::InvalidData, why))
    }

    /// Reads and verifies a frame.
    pub(crate) fn read_frame(self, file: &File, index: u64) -> io::Result<Bytes> {
        let mut frame = FrameBuffer::new(self.frame_len(index));
        file.read_exact_at(frame.as_mut(), index * FRAME_BYTES as u64)?;
        self.verify(index, frame.as_ref())?;
        Ok(Bytes::from_owner(frame))
    }
}

/// A frame without its hash.
pub(crate) fn frame_data(frame: &Bytes) -> Bytes {
    frame.slice(..frame.len() - HASH_BYTES)
}

/// Idle buffers. Allocating one per frame would cost page faults, and would leave free memory in
/// the arena of every blocking thread.
static POOL: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());
const MAX_POOLED: usize = 16;

pub(crate) struct FrameBuffer {
    bytes: Vec<u8>,
    len: usize,
}

impl FrameBuffer {
    pub fn new(len: usize) -> Self {
        if len < FRAME_BYTES / 2 {
            return Self { bytes: vec![0; len], len };
        }
        let pooled = POOL.lock().pop();
        Self { bytes: pooled.unwrap_or_else(|| vec![0; FRAME_BYTES]), len }
    }
}

impl AsRef<[u8]> for FrameBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl AsMut<[u8]> for FrameBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.len]
    }
}

impl Drop for FrameBuffer {
    fn drop(&mut self) {
        if self.bytes.len() == FRAME_BYTES {
            let mut pool = POOL.lock();
            if pool.len() < MAX_POOLED {
                pool.push(std::mem::take(&mut self.bytes));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_valid_only_in_its_blob_and_position() {
        let blob = Blob { id: BlobId(7), size: 3 << 20 };
        let hash = blob.seal(1, blake3::Hasher::new().update(b"data"));
        let frame = [b"data", &hash.as_bytes()[..]].concat();
        blob.verify(1, &frame).unwrap();
        blob.verify(2, &frame).unwrap_err();
        Blob { id: BlobId(8), ..blob }.verify(1, &frame).unwrap_err();
        Blob { size: 2 << 20, ..blob }.verify(1, &frame).unwrap_err();
    }
}
