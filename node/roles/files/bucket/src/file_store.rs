//! The operations that a file system needs beyond those of S3: writes in place, appends and locks.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Attributes, Body, Content, Object, Outcome, Staged};

/// How long after its last renewal a lease protects its locks.
pub const LEASE_DURATION: Duration = Duration::from_secs(10);

pub type Opened = (Object, Arc<dyn Content>);

/// Identifies an object across renames and writes in place, as an inode number does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileId {
    pub version: u64,
    /// Any key that the object has had.
    pub key: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileWrite {
    pub file: FileId,
    /// Whether the bytes follow the existing content instead of replacing it.
    pub appends: bool,
    /// The write fails with `PreconditionFailed` unless the file has this ETag.
    pub expected_etag: Option<String>,
    /// The write fails with `LeaseRevoked` if this lease has lost its locks.
    pub lease: Option<u64>,
    /// Merged into the existing attributes.
    pub attributes: Attributes,
}

impl FileWrite {
    /// An unconditional append. Without bytes, it changes only the attributes.
    pub fn append(file: FileId, attributes: Attributes) -> Self {
        Self { file, appends: true, expected_etag: None, lease: None, attributes }
    }
}

/// A change to the locks of a lease. The client numbers its locks with ascending tokens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LockChange {
    /// Locks the object with this version, even if it was deleted. Conflicting leases are revoked
    /// if they have expired; otherwise the change fails with `Locked`.
    Acquire {
        token: u64,
        version: u64,
        is_exclusive: bool,
    },
    Release {
        token: u64,
    },
    /// Releases the locks up to the token `through` that are not in `held`, which is sorted. This
    /// cleans up after requests that failed or have an unknown outcome.
    Retain {
        held: Vec<u64>,
        through: u64,
    },
}

/// A file system must refuse bytes when they are written, before it uploads them. The caller
/// therefore checks [`FileStore::free_bytes`], and the other methods allow twice the quota.
pub trait FileStore: Send + Sync {
    /// The unused part of the quota, if there is a quota.
    fn free_bytes(&self) -> Outcome<'_, Option<u64>>;

    fn open_file(&self, file: FileId) -> Outcome<'_, Option<Opened>>;

    /// Like [`crate::Bucket::stage`], for [`FileStore::write_file`].
    fn stage_write<'a>(&'a self, size: u64, body: Body<'a>) -> Outcome<'a, Staged>;

    /// Fails with `NoSuchKey` if the object was deleted or replaced.
    fn write_file(&self, write: FileWrite, content: Option<Staged>) -> Outcome<'_, Opened>;

    fn create_lease(&self) -> Outcome<'_, u64>;

    /// Also renews the lease, or fails with `LeaseRevoked`.
    fn change_locks(&self, lease: u64, change: LockChange) -> Outcome<'_, ()>;
}

/// Removes the attributes in which S3 clients store checksums, for a file whose content changes.
pub fn remove_checksums(attributes: &mut Attributes) {
    attributes.retain(|name, _| !name.contains("checksum") && !name.contains("md5"));
}
