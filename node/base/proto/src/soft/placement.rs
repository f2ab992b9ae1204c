//! Measurements that the scheduler uses.

use serde::{Deserialize, Serialize};

use crate::GroupId;

/// The use of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaUse {
    pub group: GroupId,
    /// The size of its data, including a bucket's blobs but not the log.
    pub bytes: u64,
    /// Set on a primary whose handover would now close a session or abort a transaction.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub busy: bool,
}
