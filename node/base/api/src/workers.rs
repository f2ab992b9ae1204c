//! Worker processes, and who chooses how many there are.

use serde::{Deserialize, Serialize};

use super::Instance;

/// Bounds within which the cluster chooses a number of processes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Range {
    pub min: u32,
    pub max: u32,
    /// How long a job may wait; 0 for web processes.
    #[serde(default)]
    pub target_wait_ms: u64,
}

/// The worker processes of one name of an app.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Workers {
    pub name: String,
    /// The first of `queues`.
    pub queue: String,
    /// The queue names and patterns that autoscaling watches, configured or discovered.
    #[serde(default)]
    pub queues: Vec<String>,
    pub want: u32,
    pub healthy: u32,
    /// Absent when people choose the number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<Range>,
    pub instances: Vec<Instance>,
}
