//! Faults that operators make on purpose.

use serde::{Deserialize, Serialize};

/// A fault that is made on purpose.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "kebab-case")]
pub enum Fault {
    /// What two data centers send to each other comes late, in part, slowly or not at all.
    Link {
        between: [String; 2],
        /// Each way.
        delay_ms: u32,
        /// The share of packets that are lost, 0.0 to 1.0.
        loss: f64,
        bytes_per_second: Option<u64>,
        cut: bool,
    },
    /// Their links are as they were.
    Heal { between: [String; 2] },
    /// The node's process ends at once.
    Kill { node: String },
    /// The node's process stands still.
    Pause { node: String },
    /// Syncs of the node's write-ahead log do not return.
    StallDisk { node: String },
    /// An actor panics. It is specified by its path, or by a name that is unique on the node.
    Crash { node: String, actor: String },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FaultRequest {
    pub fault: Fault,
    /// When it ends by itself.
    pub for_ms: u64,
    #[serde(default)]
    pub requested_by: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChaosDone {
    /// The nodes that do it.
    pub nodes: Vec<String>,
    /// Those that did not answer.
    pub silent: Vec<String>,
}
