//! The first seconds of a worker, by which a rollout judges its release.

use serde::{Deserialize, Serialize};

/// A worker that passes its probation without a crash has no report afterwards.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbationReport {
    pub crashes: u32,
    /// The last crash, with the last lines that the process printed.
    pub cause: String,
    pub was_healthy: bool,
    /// After a crash, it was seen connected to the store of its jobs, so it may have taken one.
    pub was_connected: bool,
    /// A process has outlasted the probation, or exited with status 0.
    pub is_over: bool,
}
