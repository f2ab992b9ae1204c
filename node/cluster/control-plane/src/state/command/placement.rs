//! Decisions about where processes and public roles run.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{InstanceId, NodeId, Role};
use serde::{Deserialize, Serialize};

use crate::state::OwnFiles;
use crate::state::regions::Relocation;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlacementCommand {
    /// Starts the successor of an instance on another node.
    MoveInstance { id: InstanceId, to: NodeId },
    /// Records the percentage of an app's requests that each data center receives.
    SetTraffic { app: String, traffic: BTreeMap<String, u32> },
    /// Records the nodes to which a public role returns after an outage.
    SetHomes { role: Role, homes: BTreeSet<NodeId> },
    /// Records the home of an app.
    SetAppHome { app: String, dc: Option<String> },
    /// Records an app's preferred home, and the progress of a move.
    SetRelocation { app: String, record: Box<Relocation> },
    /// Records where a lone process has its data files. `process` is empty for the web process.
    SetOwnFiles { app: String, process: String, record: Option<OwnFiles> },
}
