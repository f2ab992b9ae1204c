//! The releases and runs of an app.

use serde::{Deserialize, Serialize};

use crate::run::{RunKind, RunResult};
use crate::{Digest, InstanceId};

/// A release that the cluster retains, and to which the app can be rolled back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AppRelease {
    pub number: u32,
    pub created_ms: u64,
    /// The digest and size of its bundle.
    pub digest: Digest,
    pub bytes: u64,
    pub is_current: bool,
}

/// An active or recently finished run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AppRun {
    pub id: InstanceId,
    pub release: u32,
    pub kind: RunKind,
    pub created_ms: u64,
    pub node: Option<String>,
    pub started_ms: Option<u64>,
    /// `None` while it is active.
    pub result: Option<RunResult>,
}
