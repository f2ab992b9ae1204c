//! The files of volumes: mounting, freezing, indexing and rebuilding them.
//!
//! A generation is the directory `volumes/APP.ID`, which has each of the `[volume] dirs` at its
//! own path. The app controls its contents, so no link in it is ever followed.

mod freeze;
mod index;
mod mount;
mod scan;
pub mod space;
pub mod write;

use std::path::{Path, PathBuf};

pub(crate) use freeze::Barriers;
pub use freeze::Frozen;
pub use index::{CHUNK_BYTES, Chunk, Index, digest};
pub(crate) use mount::attach;
pub(crate) use rung_isolation::volume::open_beneath;
pub use scan::{Discard, Scanner, Sink, read_chunk};

/// The directory of a generation. `base` is the role's directory.
pub fn path(base: &Path, app: &str, generation: u64) -> PathBuf {
    base.join("volumes").join(format!("{app}.{generation}"))
}

#[cfg(test)]
mod tests;
