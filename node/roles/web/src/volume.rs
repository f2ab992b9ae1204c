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

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

pub(crate) use freeze::Barriers;
pub use freeze::Frozen;
pub use index::{CHUNK_BYTES, Chunk, Index, digest};
pub(crate) use mount::{Mount, ShippedOwners, attach, change_owners};
use rustix::fs::{Mode, OFlags};
pub use scan::{Discard, Scanner, Sink, read_chunk};

/// The directory of a generation. `base` is the role's directory.
pub fn path(base: &Path, app: &str, generation: u64) -> PathBuf {
    base.join("volumes").join(format!("{app}.{generation}"))
}

/// Opens a path below `root` for reading. It follows no link and does not wait for a FIFO.
pub(crate) fn open_beneath(root: &Path, path: &[u8]) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
    names.try_fold(File::open(root)?, |parent, name| match name {
        b".." => Err(io::ErrorKind::InvalidInput.into()),
        _ => Ok(rustix::fs::openat(&parent, name, flags, Mode::empty())?.into()),
    })
}

#[cfg(test)]
mod tests;
