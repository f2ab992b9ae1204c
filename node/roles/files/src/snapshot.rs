//! Reads a bucket without a cluster, from a copy of its metadata and its blob files. Every
//! function blocks.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rung_bucket::{BucketError, Object};
use rusqlite::{Connection, OpenFlags};

use crate::blob::format::{Blob, BlobId, frame_data};
use crate::meta::{self, Extents, StoredBlob};

/// A standalone SQLite file of a bucket's store.
pub struct Snapshot {
    db: Connection,
    is_empty: bool,
}

/// An object and the location of its bytes.
#[derive(Clone, Debug)]
pub struct StoredObject {
    pub object: Object,
    pub(crate) extents: Extents,
}

fn unreadable(error: rusqlite::Error) -> BucketError {
    BucketError::Damaged(format!("the bucket's metadata cannot be read: {error}"))
}

pub(crate) fn read_error(blob: Blob, error: &io::Error) -> BucketError {
    BucketError::Damaged(format!("blob {} cannot be read: {error}", blob.id))
}

impl Snapshot {
    pub fn open(path: &Path) -> Result<Self, BucketError> {
        let db = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY);
        let db = db.map_err(unreadable)?;
        let is_empty = !meta::has_tables(&db).map_err(unreadable)?;
        Ok(Self { db, is_empty })
    }

    /// Up to `max` objects whose keys sort after `after`. The result is empty at the end.
    pub fn objects(&self, after: &str, max: usize) -> Result<Vec<StoredObject>, BucketError> {
        if self.is_empty {
            return Ok(Vec::new());
        }
        let load = |object| {
            let (object, extents) = meta::objects::with_extents(&self.db, object)?;
            Ok(StoredObject { object, extents })
        };
        let objects = meta::objects::after(&self.db, after, max).map_err(unreadable)?;
        objects.into_iter().map(load).collect::<Result<_, _>>().map_err(unreadable)
    }

    /// Like [`crate::Files::stored_blobs`].
    pub fn blobs(&self, after: u64, max: usize) -> Result<Vec<StoredBlob>, BucketError> {
        if self.is_empty {
            return Ok(Vec::new());
        }
        meta::blobs::stored(&self.db, after, max).map_err(unreadable)
    }
}

impl StoredObject {
    /// The blobs that hold the object's bytes, in order. A small object has none.
    pub fn blobs(&self) -> &[Blob] {
        &self.extents.blobs
    }

    /// Passes the verified bytes to `output`, at most 1 MiB at a time. `locate` returns the path
    /// of each blob file.
    pub fn read<E: From<BucketError>>(
        &self,
        locate: impl Fn(BlobId) -> PathBuf,
        mut output: impl FnMut(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        for &blob in self.blobs() {
            let failed = |error| read_error(blob, &error);
            let file = File::open(locate(blob.id)).map_err(failed)?;
            for index in 0..blob.frames() {
                output(frame_data(&blob.read_frame(&file, index).map_err(failed)?))?;
            }
        }
        if self.extents.inline.is_empty() { Ok(()) } else { output(self.extents.inline.clone()) }
    }
}
