//! What nodes send each other during a handover.

use bytes::Bytes;
use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::directory::Version;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub from: NodeId,
    /// The sender's directory. A node that uses another one does nothing.
    pub version: Version,
    /// Whether the app's scope is the cluster.
    pub is_cluster_wide: bool,
    /// Without it, the request is for the [`Status`].
    pub pull: Option<Pull>,
}

/// Takes keys of the sender's slots away from the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pull {
    /// Keys that commands wait for, in every database.
    pub names: Vec<Bytes>,
    /// Where the scan for the remaining keys continues.
    pub cursor: u32,
    /// The keys are stale or of another data center: delete them instead.
    pub discard: bool,
    /// Always true. Without it, the previous release deletes streams instead of sending them.
    #[serde(default)]
    pub reads_streams: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The receiver has not caught up with the sender's directory.
    Behind,
    /// The receiver has a newer directory.
    Ahead,
    Status(Status),
    Keys(Keys),
}

/// Confirms that a node serves and receives none of the sender's slots any more.
#[derive(Default, Debug, Serialize, Deserialize)]
pub struct Status {
    /// It may have keys of these slots.
    pub has_slots: bool,
    /// It has keys of any slot.
    pub has_keys: bool,
    /// The fields of the same names in its `Handover`.
    pub valid_since: u64,
    pub fences: Vec<(NodeId, u64)>,
    pub remote_sources: Vec<(NodeId, u64)>,
}

#[derive(Default, Debug, Serialize, Deserialize)]
pub struct Keys {
    /// See [`batch`](super::batch).
    pub batch: Bytes,
    /// `None` after the last key.
    pub cursor: Option<u32>,
    /// The script cache, with the last batch.
    pub scripts: Vec<Bytes>,
}
