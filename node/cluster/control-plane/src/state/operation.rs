//! Operations: changes with an id, a plan, steps and a result, kept in the
//! control log.

use rung_api::{OperationState, StepState};
use rung_proto::run::RunKind;
use rung_proto::{Failure, InstanceId, NodeId, OperationId, Role};
use serde::{Deserialize, Serialize};

use crate::state::State;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::copy_on_write::CopyOnWrite;
use crate::state::database_upgrades::UpgradeWork;
use crate::state::restore::RestoreJob;
use crate::state::rollout::{Probation, Watch};
use crate::state::upgrade::UpgradeTask;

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
    /// The first new worker of each type has outlasted its probation, or only causes a warning.
    Probation(Box<Probation>),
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
    /// The app's primaries and processes are in the region of its home.
    AtHome { app: String, dc: String },
    /// The node owns nothing and runs nothing.
    NodeEmpty { node: NodeId },
    /// A step of a rolling upgrade.
    Upgrade(Box<UpgradeTask>),
    /// Every shard of the database has a primary that serves.
    DatabaseServes { database: String },
    /// The replicas of new stores vote. At its deadline, the step only warns.
    ReplicasVote { stores: Vec<String> },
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
    /// Starts a split into this many shards as an operation of its own, and waits for it.
    Split { database: String, shards: u32 },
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
    /// All nodes serve the restored groups of a store.
    StoreSwitched { store: String },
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<Effect>,
}

/// A consequence of an operation that later steps and plans depend on. One of its steps stores it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The operator has accepted that the removal of a node may lose data.
    AcceptsDataLoss,
    /// The app's current build may contain previous values of its variables.
    OutdatesBuild,
    /// This step replaces data, so the operation cannot be rolled back once it has begun.
    ReplacesData,
    /// The operator has accepted that a move of a primary empties unlogged tables.
    MayEmptyUnloggedTables,
}

/// Stored operations may record an [`Effect`] only as one of these suffixes.
const DATA_LOSS_SUFFIX: &str = ", accepting a loss of data";
const BUILD_SUFFIX: &str = "; public ones reach its pages with the next `ctl deploy`";

impl StepRecord {
    pub(crate) fn commands(&self) -> &[Command] {
        if let Work::Apply(commands) = &self.work { commands } else { &[] }
    }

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
            effect: None,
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

impl NewOperation {
    pub(crate) fn set_effect(&mut self, effect: Effect) {
        match effect {
            Effect::AcceptsDataLoss => self.summary.push_str(DATA_LOSS_SUFFIX),
            Effect::OutdatesBuild => self.result.push_str(BUILD_SUFFIX),
            Effect::ReplacesData | Effect::MayEmptyUnloggedTables => {}
        }
        if let Some(step) = self.steps.last_mut() {
            step.effect = Some(effect);
        }
    }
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
    pub(crate) fn has_effect(&self, effect: Effect) -> bool {
        match (self.steps.iter().find_map(|step| step.effect), effect) {
            (Some(stored), _) => stored == effect,
            (None, Effect::AcceptsDataLoss) => self.summary.ends_with(DATA_LOSS_SUFFIX),
            (None, Effect::OutdatesBuild) => self.result.ends_with(BUILD_SUFFIX),
            (None, Effect::ReplacesData | Effect::MayEmptyUnloggedTables) => false,
        }
    }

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
    pub(crate) fn has_moved_rows(&self) -> bool {
        let moves = |command: &Command| {
            matches!(command, Command::Database { change: DatabaseCommand::SetSlots { .. }, .. })
        };
        let mut done = self.steps.iter().filter(|step| step.state == StepState::Done);
        done.any(|step| matches!(&step.work, Work::Apply(commands) if commands.iter().any(moves)))
    }

    /// As a person sees it.
    pub fn to_api(&self) -> rung_api::Operation {
        let undo: &[StepRecord] = if self.undoing { &self.compensation } else { &[] };
        let steps = self.steps.iter().chain(undo);
        rung_api::Operation {
            id: self.id,
            kind: self.kind.clone(),
            summary: self.summary.clone(),
            state: self.state,
            steps: steps
                .map(|step| rung_api::Step {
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

/// What an operation on an app is about.
pub fn app_subject(app: &str) -> String {
    format!("app/{app}")
}

impl State {
    pub fn is_running(&self, id: OperationId) -> bool {
        self.operations.get(&id).is_some_and(|it| !it.state.is_finished())
    }

    /// The app of a deploy, a rollback, a change of variables or a run.
    pub fn app_of_operation(&self, id: OperationId) -> Option<&str> {
        let record = self.operations.get(&id)?;
        match record.kind.as_str() {
            "deploy" | "rollback" | "env" | "restart" | "rotate" => {
                record.subjects.iter().find_map(|subject| subject.strip_prefix("app/"))
            }
            "run" | "cron-run" => record.steps.iter().find_map(|step| match &step.work {
                Work::Run { app, .. } => Some(app.as_str()),
                _ => None,
            }),
            _ => None,
        }
    }
}
