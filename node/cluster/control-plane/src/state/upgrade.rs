//! The steps of a rolling upgrade of `rungd`; see [`crate::queries::upgrade`].

use rung_api::Binary;
use rung_proto::{GroupId, NodeId, Role};
use serde::{Deserialize, Serialize};

/// The kind of the operation, and its subject.
pub const KIND: &str = "upgrade";

/// One step of an upgrade.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeTask {
    /// Each node downloads and checks the binary.
    Stage { binary: Binary, nodes: Vec<NodeId> },
    /// Primaries, processes, cache keys and traffic leave the node.
    Evacuate { node: NodeId, allow_downtime: bool },
    /// The node runs the binary on trial and becomes healthy.
    Restart { node: NodeId, baseline: Baseline },
    /// The node makes the binary permanent.
    Confirm { node: NodeId },
    /// The node becomes the primary of these groups again, if it can.
    ReturnPrimaries { node: NodeId, groups: Vec<GroupId> },
    /// After a failure: every node has either kept the new binary or restored its previous one.
    Recover,
}

/// What worked before the upgrade. The health gate requires only that, so that an upgrade can
/// deliver the fix for a fault.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Baseline {
    /// Apps that had an unhealthy process.
    pub unhealthy_apps: Vec<String>,
    pub broken_roles: Vec<Role>,
    /// The groups whose replica on the node was healthy.
    pub replicas: Vec<GroupId>,
}
