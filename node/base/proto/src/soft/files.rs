//! What nodes report about files and restores.

use serde::{Deserialize, Serialize};

use crate::{Failure, OperationId};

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

/// Files that an app's processes wrote into their own folder, which a restart discards.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnsavedFiles {
    pub app: String,
    pub count: u64,
    /// A few paths, relative to the app's folder.
    pub examples: Vec<String>,
}

/// The restore of one store on this node, for a step of an operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreStatus {
    pub operation: OperationId,
    pub store: String,
    /// `None` while it runs. Success is the restored point, in milliseconds since 1970.
    #[serde(default)]
    pub outcome: Option<Result<u64, Failure>>,
}
