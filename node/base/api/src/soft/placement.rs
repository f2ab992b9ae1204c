//! Measurements that the scheduler uses.

use rung_proto::{GroupId, Role};
use serde::{Deserialize, Serialize};

/// The use of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaUse {
    pub group: GroupId,
    /// The size of its data, including a bucket's blobs but not the log.
    pub bytes: u64,
    /// Set on a primary whose handover would now close a session or abort a transaction.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub busy: bool,
    /// A primary's recent commits per minute; on PostgreSQL, its KiB of WAL.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub write_rate: u32,
}

/// The CPU use of one role on a node over about a minute, in thousandths of a core.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RoleCpu {
    /// `None` for the threads that all roles share, such as those of the mesh and the log.
    pub role: Option<Role>,
    pub millicpus: u32,
    pub busiest_thread: u32,
}
