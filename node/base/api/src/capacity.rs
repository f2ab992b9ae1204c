//! The result of `ctl capacity`.

use serde::{Deserialize, Serialize};

/// The use of the machines that have one role. Shares are from 0 to 1, and include all other work
/// on those machines.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct TierCapacity {
    pub tier: String,
    /// The number of its nodes that are up.
    pub nodes: usize,
    pub cpu: f64,
    pub memory: f64,
    /// Only for tiers that store data.
    pub disk: Option<f64>,
    /// The free share of the bottleneck after the loss of the largest node; negative if the rest
    /// would not suffice. For a single node, it is the share that is free now.
    pub headroom: f64,
    /// `cpu`, `thread`, `memory`, `disk`, `quota`, or the name of a node limit.
    pub bottleneck: String,
    /// Other tiers or programs cause the bottleneck, so scaling this tier would not relieve it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_load: bool,
    /// What relieves the bottleneck, with commands in backticks.
    pub next: String,
    /// What `ctl grow` leaves to the operator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub decisions: Vec<String>,
}
