//! Restores from off-site backups: the work that nodes do for them, and its progress.
//!
//! A node starts a `RestoreJob` when it is the job's executor and no other node reports it. It
//! reports the outcome in its soft state, so a job runs again elsewhere if its node dies.

pub mod variables;

use rung_api::soft::RestoreStatus;
use rung_proto::{Code, Failure, NodeId, OperationId};

use crate::queries::databases::postgres;
use crate::queries::lifecycle::{is_overdue, lost_nodes};
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::queries::{roles, volumes};
use crate::state::operation::Work;
use crate::state::restore::{RestoreTask, StorePoint, restored_app};
use crate::state::rules::ROOMY;
use crate::state::staging::staged_name;
use crate::state::words::utc;
use crate::state::{AppRecord, DatabaseRecord, ReleaseRecord, State, StoreKind};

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
            view.serving_primary(store.shards.get(&0)?.group)
        };
        match self {
            Self::Store(point) if point.kind == StoreKind::Volume => {
                Some(volumes::restore_target(&point.store, state)?.node)
                    .filter(|it| view.is_up(*it))
            }
            Self::Store(point) if point.defers_switch => {
                primary(point).or_else(|| builder(point, state, view))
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

/// The node that builds the successor of a store without a primary.
fn builder(point: &StorePoint, state: &State, view: &View) -> Option<NodeId> {
    let (store, role) = (state.databases.get(&point.store)?, point.kind.role());
    let can_host = |node: &NodeId| {
        store.kind != StoreKind::Postgres
            || store.shards.values().all(|it| postgres::can_host(*node, store, it, state, view))
    };
    let nodes = roles::candidates(role, state, view).into_iter().map(|node| node.id);
    nodes.filter(can_host).min_by_key(|it| (view.has_less_disk(*it, ROOMY), !state.owns(*it, role)))
}

impl State {
    /// The running restore that waits for a staged store, to switch to it in a later step.
    pub fn deferring_restore(&self, store: &str) -> Option<OperationId> {
        self.operations.values().find_map(|operation| match &operation.restore_job()?.task {
            RestoreTask::Store(it) if it.defers_switch && it.store == store => Some(operation.id),
            _ => None,
        })
    }

    /// Whether a restore under this name would replace something.
    pub fn has_app_or_store(&self, name: &str) -> bool {
        self.apps.contains_key(name)
            || self.volumes.contains_key(name)
            || self.databases.values().any(|store| store.owner() == name)
            || self.has_data(name)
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
    let mut reports = task.reports(operation, view);
    let staging = state.databases.get(&staged_name(&task.key())).and_then(|it| it.staging.as_ref());
    if let Some(staging) = staging.filter(|it| it.is_complete && it.operation == Some(operation)) {
        // Only the restored time is still missing, and it is lost if that node has failed since.
        reports.retain(|(node, it)| *node == staging.node && !matches!(it.outcome, Some(Err(_))));
        if reports.is_empty() {
            return Ok(String::new());
        }
    }
    // A second run must not replace data after the app has started.
    if let Some((node, _)) = reports.iter().find(|(_, report)| report.outcome.is_none()) {
        return Err(Progress::Waiting(format!("on {}", state.node_name(*node))));
    }
    let outcomes = reports.iter().filter_map(|(_, report)| report.outcome.as_ref());
    match (outcomes.min_by_key(|outcome| outcome.is_ok()), task) {
        (Some(Err(failure)), _) => Err(Progress::Failed(failure.clone())),
        (Some(Ok(_)), RestoreTask::Bundles(_)) => Ok(String::new()),
        (Some(Ok(at_ms)), _) => {
            let note = reports.iter().find_map(|(_, report)| report.note.as_ref());
            let note = note.map(|it| format!("; {it}")).unwrap_or_default();
            Ok(format!("as of {}{note}", utc(*at_ms)))
        }
        (None, RestoreTask::Store(point))
            if !state.databases.contains_key(&point.store)
                && volumes::restore_target(&point.store, state).is_none() =>
        {
            let what = format!("{} was removed during the operation", point.store);
            Err(Progress::Failed(Failure::new(Code::NotFound, what)))
        }
        (None, _) if task.executor(state, view).is_some() => Err(Progress::Waiting(String::new())),
        (None, _) => {
            let target = volumes::restore_target(&task.key(), state).map(|it| vec![it.node]);
            let needed = target.or_else(|| lost_nodes(&task.key(), state, view));
            let failure = Failure::new(Code::Unreachable, "the nodes of this step are down")
                .next("repeat the restore, which then uses other nodes");
            Err(match needed.is_some_and(|nodes| is_overdue(&nodes, view)) {
                true => Progress::Failed(failure),
                false => Progress::Waiting("no node can run this step yet".to_owned()),
            })
        }
    }
}

/// Whether a failure means that objects of a backup are damaged or missing.
pub fn is_damage(failure: &Failure) -> bool {
    matches!(failure.code, Code::DataCorrupt | Code::ArchiveUnusable)
}

/// Names what a restore pauses. `None` if all services of a project run.
pub fn paused_processes(manifest: Option<&rung_bundle::Manifest>) -> Option<String> {
    let Some(project) = manifest.and_then(|it| it.project.as_ref()) else {
        return Some("workers and cron jobs".to_owned());
    };
    let serving = project.serving();
    let names = project.services.iter().filter(|it| !it.1.is_task).map(|it| it.0.as_str());
    let names = Vec::from_iter(names.filter(|it| !serving.contains(it)));
    (!names.is_empty()).then(|| format!("side services ({})", names.join(", ")))
}

/// The warnings of `ctl status` about restored apps.
pub fn warnings(state: &State) -> Vec<String> {
    let is_running = |app: &AppRecord| {
        let subject = crate::state::operation::app_subject(&app.name);
        state
            .operations
            .values()
            .any(|it| !it.state.is_finished() && it.subjects.contains(&subject))
    };
    let warning = |app: &AppRecord| match &app.name {
        name if app.restoring && !is_running(app) => Some(format!(
            "a restore left {name} stopped (see `ctl op ls`); restore it again, or \
             `ctl backup resume {name}` starts it with the data and variables that it has"
        )),
        name if app.paused => Some(format!(
            "the {} of {name} are paused after a restore; `ctl backup resume {name}` starts them",
            paused_processes(app.manifest())?
        )),
        _ => None,
    };
    state.apps.values().filter(|app| !app.removing).filter_map(warning).collect()
}

#[cfg(test)]
mod tests;
