//! Restores from off-site backups: the work that nodes do for them, and its progress.
//!
//! A node starts a [`RestoreJob`] when it is the job's executor and no other node reports it. It
//! reports the outcome in its soft state, so a job runs again elsewhere if its node dies.

pub(crate) mod partial;

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::api::{BackupTarget, StepState};
use rung_proto::soft::{CopyState, RestoreStatus};
use rung_proto::{Code, Digest, Failure, NodeId, OperationId};
use serde::{Deserialize, Serialize};

use crate::command::{BackupCommand, Command};
use crate::databases::postgres;
use crate::operation::{OperationRecord, Progress, Work};
use crate::sealed::Sealed;
use crate::state::{
    AppRecord, DatabaseRecord, PostgresRecord, ReleaseRecord, Scale, State, StoreKind, WorkerRecord,
};
use crate::view::View;
use crate::volumes;

/// The kind of the operations that restore an app.
pub const OPERATION: &str = "restore";

/// The cluster format that adds partial restores, repairs of the target, session tokens and
/// delayed changes of the retention period.
pub const PARTIAL_FORMAT: u32 = 14;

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
    pub kind: StoreKind,
    /// Where its data is in the target.
    pub folder: String,
    pub postgres: PostgresRecord,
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
    pub history: crate::release_history::ReleaseHistory,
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
}

impl RestoreTask {
    /// Identifies it within its operation, as [`RestoreStatus::store`]. No store has a colon in
    /// its name.
    pub fn key(&self) -> String {
        match self {
            Self::Bundles(_) => "fetch:bundles".to_owned(),
            Self::Verify(point) => format!("verify:{}", point.store),
            Self::Store(point) => point.store.clone(),
        }
    }

    /// The node that should start it.
    pub fn executor(&self, state: &State, view: &View) -> Option<NodeId> {
        let primary = |point: &StorePoint| {
            let store = state.databases.get(&point.store).filter(|it| it.kind == point.kind)?;
            let (node, copy) = view.primary(store.shards.get(&0)?.group)?;
            (copy.state == CopyState::Serving).then_some(node)
        };
        match self {
            Self::Store(point) if point.kind == StoreKind::Volume => {
                Some(volumes::restore_target(&point.store, state)?.node)
                    .filter(|it| view.is_up(*it))
            }
            Self::Store(point) => primary(point),
            Self::Verify(point) if point.kind == StoreKind::Postgres => {
                primary(point).or_else(|| Some(postgres::able(state, view).first()?.id))
            }
            Self::Verify(point) => primary(point).or(view.leader),
            Self::Bundles(_) => view.leader,
        }
    }

    /// The reports of the nodes that are up.
    pub fn reports<'a>(
        &self,
        operation: OperationId,
        view: &'a View,
    ) -> Vec<(NodeId, &'a RestoreStatus)> {
        let key = self.key();
        let up = view.soft.iter().filter(|(node, _)| view.is_up(**node));
        let all = up.flat_map(|(node, soft)| soft.restores.iter().map(|report| (*node, report)));
        all.filter(|(_, report)| report.operation == operation && report.store == key).collect()
    }
}

impl OperationRecord {
    /// The job that it waits for.
    pub fn restore_job(&self) -> Option<&RestoreJob> {
        match &self.current_step()?.1.work {
            Work::Restore(job) => Some(job),
            _ => None,
        }
    }

    /// Whether all of an app's data is back. A later failure must not remove it again.
    pub fn has_restored_app(&self) -> bool {
        let done = self.steps.iter().filter(|it| it.state == StepState::Done);
        done.map(|step| &step.work).any(|work| restored_app(work).is_some())
            || partial::has_ended(self)
    }
}

fn restored_app(work: &Work) -> Option<&RestoredApp> {
    let Work::Apply(commands) = work else { return None };
    commands.iter().find_map(|command| match command {
        Command::Backup(BackupCommand::PutApp(app)) => Some(&**app),
        _ => None,
    })
}

impl AppRecord {
    /// Whether a restore keeps its web processes (`None`) or a worker from running.
    pub fn is_held(&self, process: Option<&str>) -> bool {
        self.restoring || (self.paused && process.is_some())
    }

    pub(crate) fn fires_cron_jobs(&self) -> bool {
        !self.restoring && !self.paused
    }
}

impl State {
    /// Whether a restore under this name would replace something.
    pub fn has_app_or_store(&self, name: &str) -> bool {
        self.apps.contains_key(name)
            || self.volumes.contains_key(name)
            || self.databases.values().any(|store| store.owner() == name)
    }

    /// Whether a running restore has created the store, and may still remove it again.
    pub fn is_incomplete_restore(&self, store: &DatabaseRecord) -> bool {
        self.is_being_restored(&store.name, store.created_ms)
    }

    /// The same by name, which also suits a volume.
    pub fn is_being_restored(&self, store: &str, created_ms: u64) -> bool {
        let fills = |work: &Work| match work {
            Work::Restore(job) => {
                matches!(&job.task, RestoreTask::Store(it) if it.store == store)
            }
            _ => false,
        };
        self.operations.values().any(|it| {
            !it.state.is_finished()
                && it.created_ms <= created_ms
                && it.steps.iter().any(|step| fills(&step.work))
                && !it.has_restored_app()
        })
    }

    /// The releases that running restores are going to add. Their bundles must be retained.
    pub fn releases_being_restored(&self) -> impl Iterator<Item = &ReleaseRecord> {
        let running = self.operations.values().filter(|it| !it.state.is_finished());
        let apps =
            running.flat_map(|it| it.steps.iter()).filter_map(|step| restored_app(&step.work));
        apps.flat_map(|app| app.releases.values())
    }
}

/// The note of the finished step, or else its progress.
pub(crate) fn outcome(
    operation: OperationId,
    task: &RestoreTask,
    state: &State,
    view: &View,
) -> Result<String, Progress> {
    let reports = task.reports(operation, view);
    // A second run must not replace data after the app has started.
    if let Some((node, _)) = reports.iter().find(|(_, report)| report.outcome.is_none()) {
        return Err(Progress::Waiting(format!("on {}", state.node_name(*node))));
    }
    let outcomes = reports.iter().filter_map(|(_, report)| report.outcome.as_ref());
    match (outcomes.min_by_key(|outcome| outcome.is_ok()), task) {
        (Some(Err(failure)), _) => Err(Progress::Failed(failure.clone())),
        (Some(Ok(_)), RestoreTask::Bundles(_)) => Ok(String::new()),
        (Some(Ok(at_ms)), _) => Ok(format!("as of {}", utc(*at_ms))),
        (None, RestoreTask::Store(point))
            if !state.databases.contains_key(&point.store)
                && volumes::restore_target(&point.store, state).is_none() =>
        {
            let what = format!("{} was removed during the operation", point.store);
            Err(Progress::Failed(Failure::new(Code::NotFound, what)))
        }
        (None, _) if task.executor(state, view).is_some() => Err(Progress::Waiting(String::new())),
        (None, _) => Err(Progress::Waiting("no node can run this step yet".to_owned())),
    }
}

/// Whether a failure means that objects of a backup are damaged or missing.
pub fn is_damage(failure: &Failure) -> bool {
    matches!(failure.code, Code::DataCorrupt | Code::ArchiveUnusable)
}

/// A time in the form that `--at` accepts.
pub fn utc(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("{ms} ms"), |time| format!("{time:.3}"))
}

/// The warnings of `ctl status` about restored apps.
pub fn warnings(state: &State) -> Vec<String> {
    let is_running = |app: &AppRecord| {
        let subject = crate::reconcile::app_subject(&app.name);
        state
            .operations
            .values()
            .any(|it| !it.state.is_finished() && it.subjects.contains(&subject))
    };
    let warning = |app: &AppRecord| match &app.name {
        name if app.restoring && !is_running(app) => Some(format!(
            "{name} is stopped because its restore did not finish; restore it again, or \
             `ctl backup resume {name}` starts it with the data that it has"
        )),
        name if app.paused => Some(format!(
            "the workers and cron jobs of {name} are paused after a restore; \
             `ctl backup resume {name}` starts them"
        )),
        _ => None,
    };
    state.apps.values().filter(|app| !app.removing).filter_map(warning).collect()
}

#[cfg(test)]
mod tests;
