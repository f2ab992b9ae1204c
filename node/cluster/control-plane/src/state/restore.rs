//! The requests and steps of a restore; see [`crate::queries::restore`].

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{BackupTarget, StepState};
use rung_proto::Digest;
use serde::{Deserialize, Serialize};

use crate::state::command::{BackupCommand, Command};
use crate::state::operation::{Effect, OperationRecord, StepRecord, Work};
use crate::state::sealed::Sealed;
use crate::state::{AppRecord, PostgresRecord, ReleaseRecord, Scale, StoreKind, WorkerRecord};

/// The kind of the operations that restore an app.
pub const OPERATION: &str = "restore";

/// The cluster format from which a restore empties the app's cache.
pub const CACHE_FORMAT: u32 = 22;

/// A request to restore an app, or a database without one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Restore {
    /// Its name in the backup.
    pub original: String,
    /// Its name in this cluster.
    pub name: String,
    /// `None` for the newest restorable point.
    pub at_ms: Option<u64>,
    /// Its record in the backup. The manifests already have the new name.
    pub app: Option<AppRecord>,
    pub stores: Vec<BackedUpStore>,
    /// The bundles and layers that are not in the cluster yet.
    pub bundles: BTreeSet<Digest>,
    pub accept_data_loss: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirm_fenced: bool,
    /// Replaces only the stores that are lost, and consents to that. It is sent without
    /// `accept_data_loss`, so that a node that does not know it refuses the restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_lost: bool,
    /// Without `at_ms`: the times that make the stores consistent with each other, by folder.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub points: BTreeMap<String, u64>,
    /// Remarks for the operation's result.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// What the request omits because the backup is damaged. It fails the operation at its end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackedUpStore {
    /// The `NAME` of a further database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub further: Option<String>,
    pub kind: StoreKind,
    /// Where its data is in the target.
    pub folder: String,
    pub postgres: PostgresRecord,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_count: Option<u32>,
    /// See [`crate::state::redis_urls`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_bare_url: bool,
}

impl BackedUpStore {
    /// The name from which its name and its user follow, when it is restored for `app`.
    pub fn owner(&self, app: &str) -> String {
        self.further.as_ref().map_or_else(|| app.to_owned(), |name| format!("{app}_{name}"))
    }
}

/// The backup target of another cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForeignTarget {
    pub target: BackupTarget,
    pub secrets: Sealed,
}

/// The configuration that a restore gives an app.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RestoredApp {
    pub name: String,
    /// They are added to the releases that the app has.
    pub releases: BTreeMap<u32, ReleaseRecord>,
    /// Applies only to an app without releases.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub history: crate::state::release_history::ReleaseHistory,
    pub last_release: u32,
    pub current: Option<u32>,
    pub web: u32,
    pub web_scale: Option<Scale>,
    pub workers: BTreeMap<String, WorkerRecord>,
    pub paused: bool,
    /// Turns maintenance mode on. A restore never turns it off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub maintenance: bool,
    /// Added to the networks that the app blocks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked: Vec<rung_proto::Prefix>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<String>,
}

/// Work on a backup that one node does for a step of an operation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RestoreJob {
    /// `None` for the cluster's own target.
    pub source: Option<ForeignTarget>,
    pub task: RestoreTask,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreTask {
    /// Downloads bundles and layers, and stores them on several nodes.
    Bundles(BTreeSet<Digest>),
    /// Checks the backup of a store without changing the store.
    Verify(StorePoint),
    /// Replaces the contents of a store.
    Store(StorePoint),
}

/// A store of this cluster, and the backup that it is restored from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StorePoint {
    pub store: String,
    pub kind: StoreKind,
    pub folder: String,
    pub at_ms: Option<u64>,
    /// The task only builds the new store, and a later step switches to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub defers_switch: bool,
}

impl OperationRecord {
    /// The job that it waits for.
    pub fn restore_job(&self) -> Option<&RestoreJob> {
        match &self.current_step()?.1.work {
            Work::Restore(job) => Some(job),
            _ => None,
        }
    }

    /// Whether a failed restore has nothing to roll back: it has not stopped the app yet, or has
    /// begun to replace data.
    pub(crate) fn skips_rollback(&self) -> bool {
        // A step with commands either succeeds or changes nothing.
        let has_begun = |step: &&StepRecord| {
            step.state == StepState::Done
                || step.state == StepState::Failed && step.commands().is_empty()
        };
        let begun = || self.steps.iter().filter(has_begun);
        self.has_effect(Effect::ReplacesData)
            && (begun().all(|it| it.commands().is_empty()) || begun().any(|it| it.effect.is_some()))
    }

    /// Whether all of an app's data is back. A later failure must not remove it again.
    pub fn has_restored_app(&self) -> bool {
        let done = self.steps.iter().filter(|it| it.state == StepState::Done);
        done.map(|step| &step.work).any(|work| restored_app(work).is_some()) || has_ended(self)
    }
}

pub(crate) fn restored_app(work: &Work) -> Option<&RestoredApp> {
    let Work::Apply(commands) = work else { return None };
    commands.iter().find_map(|command| match command {
        Command::Backup(BackupCommand::PutApp(app)) => Some(&**app),
        _ => None,
    })
}

impl AppRecord {
    /// Whether a restore keeps its web processes (`None`) or a worker from running.
    pub fn is_held(&self, process: Option<&str>) -> bool {
        let project = || self.target_manifest()?.project.as_ref();
        let serves = |name: &str| project().is_some_and(|it| it.serving().contains(name));
        self.restoring || (self.paused && process.is_some_and(|name| !serves(name)))
    }

    pub(crate) fn fires_cron_jobs(&self) -> bool {
        !self.restoring && !self.paused
    }
}

pub(crate) fn final_step(operation: &OperationRecord) -> Option<&StepRecord> {
    operation.steps.last().filter(|step| matches!(step.work, Work::RestoreComplete { .. }))
}

/// Whether everything that is intact has been restored, although the operation fails.
fn has_ended(operation: &OperationRecord) -> bool {
    final_step(operation).is_some_and(|step| step.state == StepState::Failed)
}
