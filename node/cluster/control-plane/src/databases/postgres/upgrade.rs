//! Major version upgrades: the jobs that nodes run for them, and their progress.
//!
//! The data is copied into a second, *inactive* store such as `pg17/shop`. One log entry then
//! exchanges the two, and the old version is retained as `pg15/shop`. A rollback exchanges them
//! again. `node/roles/db/replicas/DESIGN.md` explains why no acknowledged write is lost.

use std::collections::BTreeSet;

use rung_proto::api::StepState;
use rung_proto::soft::{CopyState, CopyStatus, RestoreStatus};
use rung_proto::{Code, Failure, GroupId, NodeId, OperationId};
use serde::{Deserialize, Serialize};

use crate::command::{Command, DatabaseCommand};
use crate::operation::{OperationRecord, Progress, Work};
use crate::state::{DatabaseRecord, ShardRecord, State, StoreKind};
use crate::view::View;

pub const FORMAT: u32 = 12;
/// The kind of the operations that upgrade a database or roll an upgrade back.
pub const OPERATION: &str = "db-upgrade";
/// Steps of a compensation are numbered from here, after every step of a plan.
const FIRST_UNDO_STEP: usize = 10_000;

/// A change of a database for an upgrade. `major` selects one of its inactive stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeCommand {
    /// Selects the version of a database whose server is not initialized yet.
    SetMajor {
        major: u32,
    },
    /// Creates an empty inactive store with the database's locale and settings.
    Stage {
        major: u32,
    },
    SetPaused {
        paused: bool,
    },
    /// Activates an inactive store and ends the pause. The active one, of version `from`, is
    /// retained for `keep_ms`.
    Switch {
        from: u32,
        major: u32,
        keep_ms: u64,
    },
    /// Removes an inactive store, if it exists.
    Discard {
        major: u32,
    },
}

/// What a step of an upgrade waits for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeWork {
    Job(UpgradeJob),
    /// All replicas of the store vote and serve.
    Replicated {
        store: String,
    },
    /// The primary has restarted under the store's new name.
    Reopened {
        store: String,
    },
}

/// Work that one node does. It can be repeated, also by several nodes at once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeJob {
    /// Checks that a node has the programs, extensions and disk space for the new version.
    Check { store: String, major: u32, node: NodeId },
    /// Loads the schema of one store into another, while clients continue.
    CopySchema { from: String, store: String },
    /// Refuses the app's logins and ends its sessions.
    Fence { store: String },
    /// Loads everything of a fenced store into another.
    CopyData { from: String, store: String },
    /// Fails if the contents of the store differ from what the upgrade loaded.
    VerifyUnchanged { store: String },
    /// Permits the app's logins, and stops jobs of earlier steps from taking effect.
    Unfence { store: String },
    /// Changes the shards of a database.
    Citus { store: String, job: super::citus::CitusJob },
}

/// Identifies a job, and orders it among all jobs of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JobId {
    pub operation: OperationId,
    pub step: usize,
}

impl JobId {
    /// The report of the job, for a node's soft state.
    pub fn report(self, outcome: Option<Result<u64, Failure>>) -> RestoreStatus {
        RestoreStatus { operation: self.operation, store: self.step.to_string(), outcome }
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
            | Self::Citus { store, .. }
            | Self::Unfence { store } => store,
        }
    }

    /// The node that should run it.
    pub fn executor(&self, state: &State, view: &View) -> Option<NodeId> {
        if let Self::Check { node, .. } = self {
            return view.is_up(*node).then_some(*node);
        }
        let (node, primary) = view.primary(group(self.store(), state)?)?;
        (primary.state == CopyState::Serving).then_some(node)
    }
}

/// The Raft group of a PostgreSQL store.
pub fn group(store: &str, state: &State) -> Option<GroupId> {
    Some(state.databases.get(store)?.shards.get(&0)?.group)
}

/// The name of an inactive store. No database can have it, because of the slash.
pub fn inactive_name(database: &str, major: u32) -> String {
    format!("pg{major}/{database}")
}

impl DatabaseRecord {
    /// Whether an upgrade or a restore is filling or retaining it. It has no clients or backups.
    pub fn is_inactive(&self) -> bool {
        self.staging.is_some() || self.kind == StoreKind::Postgres && self.name.contains('/')
    }
}

impl State {
    /// The other version of a database, during or after an upgrade.
    pub fn inactive_store(&self, database: &str) -> Option<&DatabaseRecord> {
        let mut stores = self.databases.values().filter(|store| store.staging.is_none());
        stores.find(|store| store.is_inactive() && store.owner() == database)
    }
}

impl OperationRecord {
    /// The job that it waits for.
    pub fn upgrade_job(&self) -> Option<(JobId, &UpgradeJob)> {
        let (index, step) = self.current_step()?;
        let Work::DatabaseUpgrade(UpgradeWork::Job(job)) = &step.work else { return None };
        let step = if self.undoing { FIRST_UNDO_STEP + index } else { index };
        Some((JobId { operation: self.id, step }, job))
    }

    /// Whether clients may have written to the other version. A later failure must not remove it.
    pub(crate) fn has_switched_database(&self) -> bool {
        let switches = |command: &Command| {
            let Command::Database { change, .. } = command else { return false };
            matches!(change, DatabaseCommand::Upgrade(UpgradeCommand::Switch { .. }))
        };
        let mut done = self.steps.iter().filter(|step| step.state == StepState::Done);
        done.any(|step| matches!(&step.work, Work::Apply(all) if all.iter().any(switches)))
    }
}

pub(crate) fn command(database: &str, change: UpgradeCommand) -> Command {
    Command::Database { database: database.to_owned(), change: DatabaseCommand::Upgrade(change) }
}

/// Removes the retained stores whose time is up, unless a rollback is using them.
pub(crate) fn expirations(state: &State, view: &View) -> Vec<Command> {
    let expired = |store: &DatabaseRecord| {
        store.postgres.expires_ms.filter(|expires_ms| *expires_ms <= view.now_ms)?;
        let subject = format!("database/{}", store.name);
        let mut running = state.operations.values().filter(|it| !it.state.is_finished());
        let discard = UpgradeCommand::Discard { major: store.postgres.major? };
        (!running.any(|it| it.subjects.contains(&subject))).then(|| command(store.owner(), discard))
    };
    state.databases.values().filter_map(expired).collect()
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
    let missing = super::copies(shard, state, view).into_iter().find(|node| {
        let serves = view.copy(*node, shard.group).is_some_and(|it| it.state == CopyState::Serving);
        !(serves && view.is_up(*node) && voters.contains(node))
    });
    let Some(node) = missing else { return Progress::Reached };
    let problem = view.copy(node, shard.group).and_then(|it| it.problem.as_deref());
    let name = state.node_name(node);
    Progress::Waiting(format!("{name}: {}", problem.unwrap_or("its replica is not ready")))
}

fn job_progress(id: JobId, job: &UpgradeJob, state: &State, view: &View) -> Progress {
    let outcome_on = |node: &NodeId| {
        let reports = &view.soft.get(node)?.database_upgrades;
        reports.iter().find(|report| id.is_of(report))?.outcome.as_ref()
    };
    // A success is durable on a majority, so it outlasts a failover. A failure may be caused by one.
    if view.soft.keys().any(|node| matches!(outcome_on(node), Some(Ok(_)))) {
        return Progress::Reached;
    }
    match (job.executor(state, view), job) {
        (Some(node), _) => match outcome_on(&node) {
            Some(Err(failure)) => Progress::Failed(failure.clone()),
            _ => Progress::Waiting(format!("on {}", state.node_name(node))),
        },
        (None, UpgradeJob::Check { node, .. }) => {
            Progress::Waiting(format!("{} is down", state.node_name(*node)))
        }
        (None, _) => Progress::Waiting(format!("{} has no primary", job.store())),
    }
}
