//! The status that the supervision runtime reports.

use serde::{Deserialize, Serialize};

use crate::Role;

/// A supervised actor, for `ctl top`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ActorStatus {
    pub name: String,
    /// Its place in the supervision tree: the names of its ancestors and its own, joined by
    /// `/`. Empty from a node that predates the tree.
    #[serde(default)]
    pub path: String,
    #[serde(default)]
    pub role: Option<Role>,
    /// Messages waiting in its inbox, and how many fit: 0 for a task without one.
    pub depth: u64,
    pub capacity: u64,
    pub handled: u64,
    pub restarts: u32,
}
