//! The list of a volume's files, which both moves and backups transfer.

use std::collections::BTreeMap;
use std::io;

use rung_proto::{Digest, encoding};
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

/// Databases overwrite pages in place, so fixed boundaries find their changes.
pub const CHUNK_BYTES: u64 = 1 << 20;

/// Directories, files and links by their relative paths. A parent sorts before its children.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Index(pub(super) BTreeMap<ByteBuf, Entry>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub mode: u32,
    /// The user and group as a container sees them, unless both are root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<(u16, u16)>,
    /// Seconds and nanoseconds since 1970.
    pub modified: (i64, i64),
    pub content: Content,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Content {
    Directory,
    File {
        size: u64,
        chunks: Vec<Digest>,
    },
    Symlink(ByteBuf),
    /// Another name of the file at this path.
    HardLink(ByteBuf),
}

/// A part of a file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Chunk {
    pub(super) path: ByteBuf,
    pub(super) offset: u64,
    pub(super) length: u64,
    pub digest: Digest,
}

/// The BLAKE3 hash that identifies a chunk.
pub fn digest(bytes: &[u8]) -> Digest {
    Digest(*blake3::hash(bytes).as_bytes())
}

impl Entry {
    /// The bits of the mode that a copy keeps. Only a directory stays set-group-ID.
    pub fn permissions(&self) -> u32 {
        self.mode & if self.content == Content::Directory { 0o3777 } else { 0o1777 }
    }

    pub fn file(&self) -> Option<(u64, &[Digest])> {
        match &self.content {
            Content::File { size, chunks } => Some((*size, chunks)),
            _ => None,
        }
    }
}

impl Index {
    /// The limit of an encoded index, and of a list of its chunks.
    pub const MAX_BYTES: u64 = 512 << 20;

    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(&self.0)
    }

    /// # Errors
    /// When it is malformed, or a path would lead out of the volume or through a link.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        let index = Self(encoding::decode(bytes).map_err(io::Error::other)?);
        match index.0.iter().all(|(path, entry)| index.is_valid(path, entry)) {
            true => Ok(index),
            false => Err(io::Error::other("the list of files is inconsistent")),
        }
    }

    fn is_valid(&self, path: &[u8], entry: &Entry) -> bool {
        let mut parts = path.rsplitn(2, |byte| *byte == b'/');
        let is_directory = |path: &[u8]| {
            self.0.get(Bytes::new(path)).is_some_and(|it| it.content == Content::Directory)
        };
        !matches!(parts.next().unwrap_or_default(), b"" | b"." | b"..")
            && parts.next().is_none_or(is_directory)
            && match &entry.content {
                Content::File { size, chunks } => size.div_ceil(CHUNK_BYTES) == chunks.len() as u64,
                Content::HardLink(target) => self.0.get(target).and_then(Entry::file).is_some(),
                Content::Directory | Content::Symlink(_) => true,
            }
    }

    /// The chunks of all files.
    pub fn chunks(&self) -> impl Iterator<Item = Chunk> {
        self.0.iter().flat_map(|(path, entry)| {
            let (size, digests) = entry.file().unwrap_or_default();
            digests.iter().zip(0_u64..).map(move |(&digest, number)| {
                let offset = number * CHUNK_BYTES;
                Chunk { path: path.clone(), offset, length: CHUNK_BYTES.min(size - offset), digest }
            })
        })
    }
}
