//! The releases and runs of an app.

use rung_proto::run::{RunKind, RunResult};
use rung_proto::{Digest, InstanceId};
use serde::{Deserialize, Serialize};

/// What a release was made from, as the client reports it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseSource {
    /// The Git commit, followed by `-dirty` if the directory had uncommitted changes.
    pub commit: Option<String>,
    /// The argument of `--image`.
    pub image: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseOutcome {
    Deploying,
    Current,
    /// A newer release replaced it.
    Superseded,
    /// An older release replaced it.
    RolledBack,
    /// Its deploy failed or was canceled.
    Failed,
}

/// A line of `ctl releases`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReleaseSummary {
    pub number: u32,
    pub created_ms: u64,
    pub outcome: ReleaseOutcome,
    pub operator: Option<String>,
    #[serde(flatten)]
    pub source: ReleaseSource,
    /// Whether the app can be rolled back to it.
    pub is_retained: bool,
}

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

/// A directory of the volume in a release that is about to be deployed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PlannedMount {
    /// All processes see it at its own path.
    App(String),
    Service {
        name: String,
        is_web: bool,
        target: String,
        dir: String,
    },
}

impl PlannedMount {
    pub fn dir(&self) -> &str {
        let (Self::App(dir) | Self::Service { dir, .. }) = self;
        dir
    }

    /// Its path for the successor of a service, or of an app that is no project.
    pub fn target_for(&self, service: Option<&str>) -> Option<&str> {
        match self {
            Self::App(dir) => Some(dir),
            Self::Service { name, is_web, target, .. } => {
                service.map_or(*is_web, |it| it == name).then_some(target.as_str())
            }
        }
    }
}
