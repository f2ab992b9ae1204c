//! What all kinds of stores have in common.

use serde::{Deserialize, Serialize};

/// Where a store is in its lifecycle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreState {
    Serving,
    /// Its app was removed, or an upgrade has replaced it.
    Retained,
    /// It lacks a primary or some replicas, or it is a volume that rejects writes.
    Degraded,
    Creating,
    Restoring,
    /// It cannot serve until nodes return, or an operator recovers or restores it.
    Lost,
}

impl StoreState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Retained => "retained",
            Self::Degraded => "degraded",
            Self::Creating => "creating",
            Self::Restoring => "restoring",
            Self::Lost => "lost",
        }
    }
}

/// A database, queue store, bucket, Redis or volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoreInfo {
    /// For example `shop`, `queue/shop` or `volume/shop`.
    pub name: String,
    pub app: String,
    pub state: StoreState,
    /// The size of one replica of each shard, as last reported.
    pub bytes: Option<u64>,
    pub nodes: Vec<String>,
    /// The directories that the current release mounts from a volume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dirs: Vec<String>,
}
