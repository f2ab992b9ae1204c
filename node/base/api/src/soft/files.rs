//! What nodes report about files and restores.

use rung_proto::{Failure, OperationId};
use serde::{Deserialize, Serialize};

/// One replica of a bucket, as its node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BucketStatus {
    pub app: String,
    pub objects: u64,
    /// The bytes that count against the quota.
    pub bytes: u64,
    /// The blob files on this node, including those that await garbage collection.
    pub blobs: u64,
    pub blob_bytes: u64,
    /// Blobs that the metadata lists and this node lacks.
    pub missing: u64,
    /// Missing blobs that no reachable replica has either.
    pub unavailable: u64,
    /// This node has every blob up to this sequence number. `None` until it has checked.
    pub complete_through: Option<u64>,
    /// The sequence number of the newest blob in this node's metadata.
    pub newest: u64,
    /// Counts of blobs since the node started.
    pub damaged: u64,
    pub repaired: u64,
    pub collected: u64,
    pub problem: Option<String>,
}

/// The latest failed write or upload in an app's shared directories on one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FailedWrite {
    pub app: String,
    pub at_ms: u64,
    pub message: String,
}

/// The files that one start of an instance wrote outside its volume and shared directories.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnsavedFiles {
    pub app: String,
    /// `NODE/NAME`. Empty before format 18.
    pub id: String,
    /// Excludes the files that a new volume can adopt, as do `examples` and `has_data`.
    pub count: u64,
    /// A few paths, as the app sees them.
    pub examples: Vec<String>,
    /// Whether they include a database or uploads.
    pub has_data: bool,
    /// A few paths in the directories that a deploy is about to add to the volume.
    pub adoptable: Vec<String>,
    /// A few of the paths that the next start of a lone instance gets, and `count` excludes. Since
    /// format 22.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inherited: Vec<String>,
    /// Set once the instance has stopped: when its files are deleted.
    pub expires_ms: Option<u64>,
}

impl UnsavedFiles {
    pub const RETENTION_DAYS: u64 = 7;

    /// The Compose service in an ID or a name, which is `APP.INSTANCE.TIME[.SERVICE]`.
    pub fn service_of(id: &str) -> Option<&str> {
        id.rsplit('/').next()?.splitn(4, '.').nth(3)
    }
}

/// The restore of one store on this node, for a step of an operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreStatus {
    pub operation: OperationId,
    pub store: String,
    /// `None` while it runs. Success is the restored point, in milliseconds since 1970.
    #[serde(default)]
    pub outcome: Option<Result<u64, Failure>>,
    /// The progress of a move to PostgreSQL (since format 20), or what a restore has skipped (21).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}
