//! Why there are as many processes as there are.

use serde::{Deserialize, Serialize};

/// A group of processes of an app, and who chooses their number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Scaling {
    pub app: String,
    /// Which worker it is; the web processes have no name.
    #[serde(default)]
    pub process: Option<String>,
    /// The cluster chooses between these, if they differ.
    pub min: u32,
    pub max: u32,
    /// How long work may wait, where that was said.
    #[serde(default)]
    pub target_wait_ms: Option<u64>,
    pub want: u32,
    pub serving: u32,
    /// What the autoscaler sees; nothing where the number is fixed.
    #[serde(default)]
    pub sees: String,
    pub why: String,
    /// Why a worker cannot use its whole range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Whether its backlog has yet to be measured.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_sample: bool,
}

impl Scaling {
    /// What it is called in commands, for example `photos/resize` and `photos/web`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.app, self.process.as_deref().unwrap_or("web"))
    }
}
