//! Rolling upgrades of `rungd`.

use rung_proto::{Digest, OperationId};
use serde::{Deserialize, Serialize};

/// A `rungd` binary that was uploaded as a layer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Binary {
    pub layer: Digest,
    /// The SHA-256 of the binary itself, in lowercase hexadecimal.
    pub sha256: String,
    pub size: u64,
    /// The CPU architecture, such as `x86_64`.
    pub architecture: String,
}

impl Binary {
    /// The owner in the layer's marker. It is not a valid app name.
    pub const LAYER_OWNER: &'static str = ".rungd";
    /// The path of the binary in the layer.
    pub const LAYER_FILE: &'static str = "rungd";
    pub const MAX_BYTES: u64 = 1 << 30;

    /// The prefix of a checksum that messages show.
    pub fn short_id(sha256: &str) -> &str {
        sha256.get(..12).unwrap_or(sha256)
    }
}

/// The parameters of `ctl upgrade`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpgradeRequest {
    pub binary: Binary,
    /// The nodes to upgrade. Empty means all.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// Also restart nodes that the cluster cannot serve without.
    #[serde(default)]
    pub allow_downtime: bool,
    /// How long a node may take to restart and become healthy.
    pub health_timeout_ms: u64,
}

/// What a node reports about upgrades, as soft state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UpgradeStatus {
    /// The SHA-256 of the node's binary, if an upgrade has confirmed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<String>,
    /// The node's progress in the most recent upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<(OperationId, UpgradePhase)>,
    /// The node reports an older format than it supports, at the operator's request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_format: bool,
}

impl UpgradeStatus {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn phase(&self, operation: OperationId) -> Option<&UpgradePhase> {
        self.attempt.as_ref().filter(|(id, _)| *id == operation).map(|(_, phase)| phase)
    }

    /// Whether the node may still return to its previous binary.
    pub fn is_on_trial(&self) -> bool {
        use UpgradePhase::{Settled, Started, Stopping};
        matches!(self.attempt, Some((_, Stopping | Started | Settled)))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradePhase {
    /// The binary is on the node's disk and has passed the checks.
    Staged,
    /// The binary cannot be used on this node, for this reason.
    Rejected(String),
    /// The previous binary is shutting down.
    Stopping,
    /// The new binary runs on trial.
    Started,
    /// It has run long enough for the health check to count.
    Settled,
    /// The node runs the new binary, and will after every restart.
    Installed,
    /// The node has returned to its previous binary, for this reason.
    Restored(String),
}
