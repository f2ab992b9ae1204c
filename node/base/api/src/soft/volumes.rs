//! The volumes on a node.

use serde::{Deserialize, Serialize};

/// One generation of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeStatus {
    pub app: String,
    pub generation: u64,
    /// Whether its directory is complete and durable.
    pub is_complete: bool,
    /// Whether a move has copied all that it can while the app runs.
    pub has_caught_up: bool,
    /// How long the last backup paused the app.
    pub pause_ms: Option<u64>,
    /// Why it cannot be created or copied.
    pub problem: Option<String>,
    /// The disk space that its files take, once measured.
    pub bytes: Option<u64>,
    /// Whether its app may not write, because the disk is nearly full.
    pub is_write_blocked: bool,
}
