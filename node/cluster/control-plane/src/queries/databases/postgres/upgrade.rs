//! Major version upgrades: the jobs that nodes run for them, and their progress.
//!
//! The data is copied into a second, *inactive* store such as `pg17/shop`. One log entry then
//! exchanges the two, and the old version is retained as `pg15/shop`. A rollback exchanges them
//! again. `node/roles/db/replicas/DESIGN.md` explains why no acknowledged write is lost.

use std::collections::BTreeSet;

use rung_api::soft::{CopyStatus, RestoreStatus};
use rung_proto::{Code, Failure, GroupId, NodeId, OperationId};

use crate::queries::lifecycle::{is_overdue, lost_nodes};
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::database_upgrades::{DatabaseJob, MoveStep, UpgradeJob, UpgradeWork};
use crate::state::operation::{OperationRecord, Work};
use crate::state::{ShardRecord, State};
/// Steps of a compensation are numbered from here, after every step of a plan.
const FIRST_UNDO_STEP: usize = 10_000;

/// Identifies a job, and orders it among all jobs of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JobId {
    pub operation: OperationId,
    pub step: usize,
}

impl JobId {
    /// The report of the job, for a node's soft state.
    pub fn report(self, outcome: Option<Result<u64, Failure>>) -> RestoreStatus {
        RestoreStatus {
            operation: self.operation,
            store: self.step.to_string(),
            outcome,
            note: None,
        }
    }

    /// The progress or the result that a node reports for the job.
    pub(crate) fn note(self, view: &View) -> Option<String> {
        let reports = view.soft.values().flat_map(|soft| &soft.database_upgrades);
        reports.filter(|report| self.is_of(report)).find_map(|report| report.note.clone())
    }

    fn is_of(self, report: &RestoreStatus) -> bool {
        report.operation == self.operation && report.store.parse::<usize>() == Ok(self.step)
    }
}

impl UpgradeJob {
    /// The store that it works on.
    pub fn store(&self) -> &str {
        match self {
            Self::Check { store, .. }
            | Self::CopySchema { store, .. }
            | Self::Fence { store }
            | Self::CopyData { store, .. }
            | Self::VerifyUnchanged { store }
            | Self::Unfence { store } => store,
        }
    }
}

impl DatabaseJob {
    pub fn store(&self) -> &str {
        match self {
            Self::Upgrade(job) => job.store(),
            Self::Move { store, .. } | Self::Role { store, .. } | Self::Citus { store, .. } => {
                store
            }
        }
    }

    /// The node that it checks. All other jobs run on the primary.
    fn checked_node(&self) -> Option<NodeId> {
        match self {
            Self::Upgrade(UpgradeJob::Check { node, .. })
            | Self::Move { step: MoveStep::Check { node }, .. } => Some(*node),
            _ => None,
        }
    }

    /// The node that should run it.
    pub fn executor(&self, state: &State, view: &View) -> Option<NodeId> {
        match self.checked_node() {
            Some(node) => view.is_up(node).then_some(node),
            None => view.serving_primary(group(self.store(), state)?),
        }
    }
}

/// The Raft group of a PostgreSQL store.
pub fn group(store: &str, state: &State) -> Option<GroupId> {
    Some(state.databases.get(store)?.shards.get(&0)?.group)
}

impl OperationRecord {
    /// The job that it waits for.
    pub fn upgrade_job(&self) -> Option<(JobId, &DatabaseJob)> {
        let (index, step) = self.current_step()?;
        let Work::DatabaseUpgrade(UpgradeWork::Job(job)) = &step.work else { return None };
        let step = if self.undoing { FIRST_UNDO_STEP + index } else { index };
        Some((JobId { operation: self.id, step }, job))
    }
}

pub(crate) fn progress(
    operation: &OperationRecord,
    work: &UpgradeWork,
    state: &State,
    view: &View,
) -> Progress {
    let store = match work {
        UpgradeWork::Job(job) => job.store(),
        UpgradeWork::Replicated { store } | UpgradeWork::Reopened { store } => store,
        UpgradeWork::LoginsApplied { store } => {
            let index = state.databases.get(store).and_then(|it| it.postgres.logins_index);
            return crate::queries::passwords::reached(index.unwrap_or(0), state, view);
        }
    };
    let Some(shard) = state.databases.get(store).and_then(|record| record.shards.get(&0)) else {
        let what = format!("{store} was removed during the operation");
        return Progress::Failed(Failure::new(Code::NotFound, what));
    };
    if let Some((id, job)) = operation.upgrade_job() {
        return job_progress(id, job, state, view);
    }
    let primary = view.primary(shard.group).filter(|(_, it)| it.database == store && shard.founded);
    let Some((_, primary)) = primary else {
        let problem = shard.founder.and_then(|node| view.copy(node, shard.group)?.problem.clone());
        return Progress::Waiting(problem.unwrap_or_else(|| "it has no primary yet".to_owned()));
    };
    if matches!(work, UpgradeWork::Reopened { .. }) {
        return Progress::Reached;
    }
    replicated(shard, primary, state, view)
}

/// Whether all replicas that a shard should have vote and serve.
pub(super) fn replicated(
    shard: &ShardRecord,
    primary: &CopyStatus,
    state: &State,
    view: &View,
) -> Progress {
    let voters: BTreeSet<NodeId> = primary.voters.iter().copied().collect();
    let missing = super::copies(shard, state, view)
        .into_iter()
        .find(|node| !(view.is_current(*node, shard.group) && voters.contains(node)));
    let Some(node) = missing else { return Progress::Reached };
    let problem = view.copy(node, shard.group).and_then(|it| it.problem.as_deref());
    let name = state.node_name(node);
    Progress::Waiting(format!("{name}: {}", problem.unwrap_or("its replica is not ready")))
}

fn job_progress(id: JobId, job: &DatabaseJob, state: &State, view: &View) -> Progress {
    let outcome_on = |node: &NodeId| {
        let reports = &view.soft.get(node)?.database_upgrades;
        reports.iter().find(|report| id.is_of(report))?.outcome.as_ref()
    };
    // A success is durable on a majority, so it outlasts a failover. A failure may be caused by one.
    if view.soft.keys().any(|node| matches!(outcome_on(node), Some(Ok(_)))) {
        return Progress::Reached;
    }
    match (job.executor(state, view), job.checked_node()) {
        (Some(node), _) => match outcome_on(&node) {
            Some(Err(failure)) => Progress::Failed(failure.clone()),
            _ => Progress::Waiting(
                id.note(view).unwrap_or_else(|| format!("on {}", state.node_name(node))),
            ),
        },
        (None, Some(node)) => Progress::Waiting(format!("{} is down", state.node_name(node))),
        (None, _)
            if lost_nodes(job.store(), state, view).is_some_and(|it| is_overdue(&it, view)) =>
        {
            Progress::Failed(
                Failure::new(Code::Unreachable, format!("{} has lost its majority", job.store()))
                    .next("restore it from a backup, or start its nodes and repeat the command"),
            )
        }
        (None, _) => Progress::Waiting(format!("{} has no primary", job.store())),
    }
}
