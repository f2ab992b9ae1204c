//! Operations: changes with an id, a plan, steps and a result, kept in the
//! control log.
//!
//! Whoever leads the control group runs them. Nothing about a running operation
//! lives outside the state: [`advance`] looks at the record and at what is
//! observed and says the next [`StepUpdate`], which applies only if the step
//! still is where it was seen. A runner that dies between any two steps, or two
//! runners at once, therefore carry out every step once.

use rung_proto::api::{self, OperationState, StepState};
use rung_proto::run::RunKind;
use rung_proto::{Code, Failure, InstanceId, NodeId, OperationId, Role};
use serde::{Deserialize, Serialize};

use crate::command::{Command, DatabaseCommand};
use crate::copy_on_write::CopyOnWrite;
use crate::databases::postgres::upgrade::UpgradeWork;
use crate::databases::{self, recovery};
use crate::restore::{self, RestoreJob};
use crate::rollout::{self, Watch};
use crate::runs;
use crate::state::State;
use crate::upgrade::{self, UpgradeTask};
use crate::view::View;
use crate::volumes;

pub(crate) use progress::Progress;
pub use progress::is_empty;
use progress::{progress, reached};

mod progress;

/// What a step does, or waits for.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// Changes the state, and is done.
    Apply(Vec<Command>),
    /// Every wanted instance of the app in the data center is healthy on its
    /// target release and variables, and no other one is left there.
    Converged { app: String, dc: String },
    /// The leader has compared a new release with the previous one on live traffic.
    Watch(Box<Watch>),
    /// The app has this many healthy processes of a kind and no others.
    InstanceCount {
        app: String,
        count: u32,
        /// Which worker; web processes have no name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        process: Option<String>,
    },
    /// The node owns the role and has seen that it does.
    RoleOn { role: Role, node: NodeId },
    /// The node does not own the role and runs nothing of it.
    RoleOff { role: Role, node: NodeId },
    /// As many nodes as wanted have the role.
    RoleCount { role: Role },
    /// The scheduler has no move left in a pool, or in the whole cluster.
    Balanced { role: Option<Role> },
    /// The node owns nothing and runs nothing.
    NodeEmpty { node: NodeId },
    /// A step of a rolling upgrade.
    Upgrade(Box<UpgradeTask>),
    /// Every shard of the database has a primary that serves.
    DatabaseServes { database: String },
    /// The copy on the node is the primary of the shard.
    PrimaryOn { database: String, shard: u32, node: NodeId },
    /// Every survivor has accepted the new generation; then one is taken.
    ChooseSurvivor { database: String, shard: u32, generation: u64 },
    /// The new generation is the shard's.
    Recovered { database: String, shard: u32, generation: u64 },
    /// The archive of every shard of the database has everything.
    DatabaseArchived { database: String },
    /// The database's PostgreSQL servers run with its current settings.
    DatabaseConfigured { database: String, restarts: bool },
    /// All replicas of a PostgreSQL shard vote and serve.
    ShardReplicated { database: String, shard: u32 },
    /// A part of a major version upgrade of PostgreSQL, or of a change of its shards, is done.
    DatabaseUpgrade(UpgradeWork),
    /// No node that is up has a copy of the database, which was removed.
    DatabaseGone { database: String },
    /// Every edge has forgotten what was to be purged.
    Purged,
    /// Every shard of the database has the rows that it should, and no others.
    SlotsPlaced { database: String },
    /// The domain has a certificate that came after that entry of the log.
    Certified { domain: String, after: u64 },
    /// No instance or run of the app is left.
    AppGone { app: String },
    /// Creates a run, and waits until it has succeeded.
    Run { app: String, release: u32, kind: RunKind },
    /// No run of the release is active.
    RunsEnded { app: String, release: u32 },
    /// Every node that is up has the app's current verifiers.
    PasswordsApplied { app: String },
    /// No run from before the last change of the app's verifiers is active.
    OldPasswordsUnused { app: String },
    /// Another operation and its runs have ended.
    Ended { id: OperationId },
    /// A node has done a part of a restore.
    Restore(Box<RestoreJob>),
    /// Fails if a restore is incomplete. `missing` lists what was known to be at its start.
    RestoreComplete { missing: Vec<String> },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StepRecord {
    pub name: String,
    pub work: Work,
    pub state: StepState,
    #[serde(default)]
    pub note: String,
    /// When it became the running step.
    #[serde(default)]
    pub started_ms: u64,
    /// How long it may take, after it began or last got further, before it has failed.
    pub budget_ms: u64,
    /// How far its work has got, in units of the work's own, and when it got there.
    /// Only work that is known to take longer with more data has any.
    #[serde(default)]
    pub reached: u64,
    #[serde(default)]
    pub reached_ms: u64,
    /// The run that [`Work::Run`] has created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<InstanceId>,
}

impl StepRecord {
    pub fn new(name: impl Into<String>, work: Work, budget_ms: u64) -> Self {
        Self {
            name: name.into(),
            work,
            state: StepState::Waiting,
            note: String::new(),
            started_ms: 0,
            budget_ms,
            reached: 0,
            reached_ms: 0,
            run: None,
        }
    }
}

/// A plan, before it has an id.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NewOperation {
    pub kind: String,
    pub summary: String,
    /// The sentence that reports success, for example "photos runs release 5".
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub result: String,
    /// What it changes, for example `app/notes`: one operation at a time each.
    pub subjects: Vec<String>,
    /// Changes made together with the operation's own record.
    pub initial: Vec<Command>,
    pub steps: Vec<StepRecord>,
    /// Steps that undo it when one fails; empty when there is nothing to undo.
    pub compensation: Vec<StepRecord>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct OperationRecord {
    pub id: OperationId,
    pub kind: String,
    pub summary: String,
    /// See [`NewOperation::result`]. Empty if an older version planned or stored the operation.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub result: String,
    pub subjects: Vec<String>,
    pub state: OperationState,
    pub steps: CopyOnWrite<Vec<StepRecord>>,
    #[serde(default)]
    pub compensation: CopyOnWrite<Vec<StepRecord>>,
    /// Set once a step failed and the compensation runs.
    #[serde(default)]
    pub undoing: bool,
    pub requested_by: String,
    pub created_ms: u64,
    #[serde(default)]
    pub finished_ms: Option<u64>,
    #[serde(default)]
    pub failure: Option<Failure>,
}

/// Moves an operation on: from exactly the step and state that the runner saw.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StepUpdate {
    /// Whether the step is one of the compensation.
    pub undoing: bool,
    pub step: usize,
    pub from: StepState,
    pub to: StepState,
    pub note: String,
    /// How far the work has got; a step never falls behind what it has reached.
    #[serde(default)]
    pub reached: u64,
    /// Made with the step, all or none.
    pub commands: Vec<Command>,
    pub failure: Option<Failure>,
}

impl OperationRecord {
    /// The steps that run now: the plan's, or those that undo it.
    pub fn current_steps(&self) -> &[StepRecord] {
        if self.undoing { &self.compensation } else { &self.steps }
    }

    /// The first step that is not finished.
    pub fn current_step(&self) -> Option<(usize, &StepRecord)> {
        self.current_steps()
            .iter()
            .enumerate()
            .find(|(_, step)| matches!(step.state, StepState::Waiting | StepState::Running))
    }

    /// Whether a step was carried out that gives rows to other shards.
    fn has_moved_rows(&self) -> bool {
        let moves = |command: &Command| {
            matches!(command, Command::Database { change: DatabaseCommand::SetSlots { .. }, .. })
        };
        let mut done = self.steps.iter().filter(|step| step.state == StepState::Done);
        done.any(|step| matches!(&step.work, Work::Apply(commands) if commands.iter().any(moves)))
    }

    /// As a person sees it.
    pub fn to_api(&self) -> api::Operation {
        let undo: &[StepRecord] = if self.undoing { &self.compensation } else { &[] };
        let steps = self.steps.iter().chain(undo);
        api::Operation {
            id: self.id,
            kind: self.kind.clone(),
            summary: self.summary.clone(),
            state: self.state,
            steps: steps
                .map(|step| api::Step {
                    name: step.name.clone(),
                    state: step.state,
                    note: step.note.clone(),
                    run: step.run,
                })
                .collect(),
            requested_by: self.requested_by.clone(),
            created_ms: self.created_ms,
            finished_ms: self.finished_ms,
            result: self.state.is_finished().then(|| match self.state {
                OperationState::Done if self.result.is_empty() => {
                    format!("operation {} succeeded", self.id)
                }
                OperationState::Done => self.result.clone(),
                OperationState::RolledBack => "rolled back".to_owned(),
                OperationState::Failed | OperationState::Running => "failed".to_owned(),
            }),
            failure: self.failure.clone(),
        }
    }
}

/// The next update of a running operation, or nothing while it waits.
pub fn advance(operation: &OperationRecord, state: &State, view: &View) -> Option<StepUpdate> {
    next_update(operation, state, view).map(|update| restore::partial::adjust(operation, update))
}

fn next_update(operation: &OperationRecord, state: &State, view: &View) -> Option<StepUpdate> {
    if operation.state.is_finished() {
        return None;
    }
    let (index, step) = operation.current_step()?;
    let update = |to: StepState, note: String| StepUpdate {
        undoing: operation.undoing,
        step: index,
        from: step.state,
        to,
        note,
        reached: reached(&step.work, state, view),
        commands: Vec::new(),
        failure: None,
    };
    if let Work::Apply(commands) = &step.work {
        let may_have_rows = !operation.undoing || operation.has_moved_rows();
        if let Some(why) = databases::rows_that_would_go(commands, state, view)
            && may_have_rows
        {
            return (step.note != why).then(|| update(StepState::Running, why));
        }
        match databases::node_removal::check_step(operation, step, state, view) {
            Progress::Reached => {}
            Progress::Waiting(why) => {
                return (step.note != why).then(|| update(StepState::Running, why));
            }
            Progress::Failed(failure) => {
                let failed = update(StepState::Failed, failure.what.clone());
                return Some(StepUpdate { failure: Some(failure), ..failed });
            }
        }
        let commands = commands.clone();
        return Some(StepUpdate { commands, ..update(StepState::Done, String::new()) });
    }
    if step.state == StepState::Waiting {
        return Some(update(StepState::Running, String::new()));
    }
    let progress = match &step.work {
        Work::ChooseSurvivor { database, shard, generation } => {
            match recovery::choose(database, *shard, *generation, state, view) {
                Ok((note, command)) => {
                    let commands = vec![command];
                    return Some(StepUpdate { commands, ..update(StepState::Done, note) });
                }
                Err(progress) => progress,
            }
        }
        Work::Restore(job) => match restore::outcome(operation.id, &job.task, state, view) {
            Ok(note) => match volumes::commit_restore(&job.task, state, view) {
                Ok(command) => {
                    let commands = Vec::from_iter(command);
                    return Some(StepUpdate { commands, ..update(StepState::Done, note) });
                }
                Err(failure) => Progress::Failed(failure),
            },
            Err(progress) => progress,
        },
        Work::RestoreComplete { missing } => restore::partial::result(operation, missing),
        Work::Upgrade(task) => upgrade::progress(operation, step, task, state, view),
        Work::DatabaseUpgrade(work) => {
            databases::postgres::upgrade::progress(operation, work, state, view)
        }
        Work::Watch(watch) => {
            let converged = Work::Converged {
                app: watch.app.clone(),
                dc: watch.dc.clone().unwrap_or_default(),
            };
            rollout::progress(watch, step, || progress(&converged, false, state, view), view)
        }
        Work::Run { .. } => runs::progress(step.run, state),
        work => progress(work, operation.undoing, state, view),
    };
    match progress {
        Progress::Reached => Some(update(StepState::Done, String::new())),
        Progress::Failed(failure) => {
            let note = failure.what.clone();
            Some(StepUpdate { failure: Some(failure), ..update(StepState::Failed, note) })
        }
        Progress::Waiting(note) => {
            let since = step.started_ms.max(step.reached_ms);
            let waited = view.now_ms.saturating_sub(since);
            let got_further = reached(&step.work, state, view) > step.reached;
            if !got_further
                && waited > step.budget_ms
                && !volumes::is_moving(&step.work, state, view)
            {
                let failure = match step.work {
                    Work::Upgrade(_) => upgrade::explain_timeout(step, &note, state),
                    _ => {
                        Failure::new(Code::AppFailed, format!("the step {:?} timed out", step.name))
                            .because(format!("after {} s: {note}", waited / 1000))
                            .next("see `ctl status` and `ctl events`")
                    }
                };
                return Some(StepUpdate {
                    failure: Some(failure),
                    ..update(StepState::Failed, note)
                });
            }
            (got_further || note != step.note).then(|| update(StepState::Running, note))
        }
    }
}

#[cfg(test)]
mod tests;
