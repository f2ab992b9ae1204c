//! Plans for `ctl shard` on PostgreSQL.

use std::collections::BTreeSet;

use rung_api::soft::CitusVersion;
use rung_api::{ShardChange, TableSpread};
use rung_proto::{Code, Failure, NodeId, Role};

use super::database_settings::check_majority;
use super::databases::{database_subject, find_shard};
use super::{Planned, STEP_MS, shards};
use crate::queries::databases::postgres::{self, citus, rollout};
use crate::queries::view::View;
use crate::state::citus::{CitusCommand, CitusJob};
use crate::state::command::{Command, DatabaseCommand};
use crate::state::database_upgrades::{DatabaseJob, UpgradeWork};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::{DatabaseRecord, State};

/// Copying rows can take days. A job that makes no progress fails much earlier.
const JOB_MS: u64 = 7 * 24 * 3_600_000;

pub(super) fn change(
    database: &DatabaseRecord,
    change: &ShardChange,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let name = &database.name;
    let mut plan = Planner { database, state, view, steps: Vec::new(), undo: Vec::new() };
    let (kind, summary, result) = match change {
        ShardChange::Enable => {
            plan.enable(None)?;
            ("enable", format!("enable Citus for {name}"), format!("{name} runs with Citus"))
        }
        ShardChange::Distribute(request) => {
            let table = &request.table;
            plan.job(format!("check {table}"), CitusJob::CheckTable(request.clone()));
            plan.enable(database.postgres.citus.as_ref())?;
            plan.job(format!("distribute {table}"), CitusJob::Distribute(request.clone()));
            let is_reference = request.spread == TableSpread::Reference;
            let result = if is_reference { "a reference table" } else { "distributed" };
            ("table", format!("distribute {table} of {name}"), format!("{table} is {result}"))
        }
        ShardChange::Schemas => {
            plan.job("check the schemas", CitusJob::CheckSchemas);
            plan.enable(database.postgres.citus.as_ref())?;
            plan.job("distribute the schemas", CitusJob::DistributeSchemas);
            let result = format!("the schemas of {name} are distributed");
            ("schemas", format!("distribute the schemas of {name}"), result)
        }
        ShardChange::Split { shard: from } => {
            from.map(|from| find_shard(database, from)).transpose()?;
            let shard = plan.add_shard()?;
            plan.job(format!("move rows to shard {shard}"), CitusJob::Fill { shard, from: *from });
            let summary = format!("split {name}: move rows to shard {shard}");
            ("split", summary, format!("shard {shard} was added to {name}"))
        }
        ShardChange::IsolateKey(key) => {
            let shard = plan.add_shard()?;
            let summary = format!("move key {} of {name} to the dedicated shard {shard}", key.key);
            plan.job(summary.clone(), CitusJob::Isolate { shard, key: key.clone() });
            ("split", summary, format!("shard {shard} was added to {name}"))
        }
        ShardChange::Merge { shard } => {
            find_shard(database, *shard)?;
            plan.steps.extend(removal(name, *shard));
            let result = format!("shard {shard} of {name} was merged into the remaining shards");
            ("merge", format!("merge shard {shard} of {name} into the others"), result)
        }
        ShardChange::Undo if !database.postgres.citus_confirmed => return Ok(None),
        ShardChange::Undo => {
            plan.job("check the free space of shard 0", CitusJob::CheckSpace);
            plan.job("copy all rows into ordinary tables", CitusJob::Undistribute);
            let workers = database.shards.keys().filter(|shard| **shard != 0);
            plan.steps.extend(workers.flat_map(|shard| removal(name, *shard)));
            let result = format!("{name} has only ordinary tables");
            ("undo", format!("undo the sharding of {name}"), result)
        }
        ShardChange::Isolate { .. } => {
            return Err(Failure::new(Code::Usage, "PostgreSQL isolates key values, not slots")
                .next("upgrade ctl, then run `ctl shard isolate` again"));
        }
    };
    Ok(Some(NewOperation {
        kind: format!("shard-{kind}"),
        summary,
        result,
        subjects: vec![database_subject(name)],
        initial: Vec::new(),
        steps: plan.steps,
        compensation: plan.undo,
    }))
}

struct Planner<'a> {
    database: &'a DatabaseRecord,
    state: &'a State,
    view: &'a View,
    steps: Vec<StepRecord>,
    undo: Vec<StepRecord>,
}

impl Planner<'_> {
    fn job(&mut self, what: impl Into<String>, work: CitusJob) {
        self.steps.push(job(&self.database.name, what, work));
    }

    /// Checks that the nodes have `pinned`, by default the newest version that one of them has.
    fn version(&self, pinned: Option<&CitusVersion>) -> Result<CitusVersion, Failure> {
        let Self { database, state, view, .. } = *self;
        let major = postgres::major(find_shard(database, 0)?.group, view).ok_or_else(|| {
            Failure::new(Code::Unreachable, format!("{} has no running server", database.name))
                .next("see `ctl doctor`")
        })?;
        let may_host = |node: &NodeId| {
            view.is_up(*node)
                && state.owns(*node, Role::Db)
                && postgres::versions(*node, view).contains(&major)
        };
        let mut nodes: BTreeSet<NodeId> = state.nodes.keys().copied().filter(may_host).collect();
        nodes.extend(self.members().flat_map(|members| members.voters));
        // A node that is down was checked when Citus was enabled.
        nodes.retain(|node| pinned.is_none() || view.is_up(*node));
        let installed = nodes.iter().filter_map(|node| citus::installed(*node, major, view));
        let wanted = pinned.or_else(|| installed.max_by(|a, b| a.version.cmp(&b.version)));
        let wanted = wanted.cloned().unwrap_or_else(|| citus::suggested(major));
        citus::require(&wanted, nodes, state, view)?;
        Ok(wanted)
    }

    fn members(&self) -> impl Iterator<Item = rollout::Members> {
        self.database.shards.values().filter_map(|shard| rollout::members(shard.group, self.view))
    }

    /// Adds the steps after which every shard runs Citus.
    fn enable(&mut self, pinned: Option<&CitusVersion>) -> Result<(), Failure> {
        let Self { database, state, view, .. } = *self;
        let name = &database.name;
        if database.archive.is_some() {
            return Err(Failure::new(
                Code::Precondition,
                format!("{name} is archived to a directory"),
            )
            .because("such an archive cannot restore several shards to one point")
            .next(format!("use `ctl backup` instead, and run `ctl db archive {name} --off`")));
        }
        if state.inactive_store(name).is_some() {
            return Err(Failure::new(
                Code::Precondition,
                format!("{name} has an unfinished upgrade"),
            )
            .next(format!("run `ctl db upgrade {name} --finish`")));
        }
        if !database.postgres.logins.is_empty() {
            return Err(Failure::new(Code::Precondition, format!("{name} has further logins"))
                .because("a sharded database has only its owner")
                .next(format!("remove those that `ctl db role ls {name}` lists")));
        }
        if !database.postgres.citus_confirmed {
            self.job("check that it has no further roles", CitusJob::CheckRoles);
        }
        let version = self.version(pinned)?;
        if database.postgres.citus.as_ref() != Some(&version) || !database.postgres.citus_confirmed
        {
            self.members().try_for_each(|members| check_majority(name, &members, state, view))?;
            let step = |what: &str, command| apply(name, what, DatabaseCommand::Citus(command));
            let restart = Work::DatabaseConfigured { database: name.clone(), restarts: true };
            self.steps.extend([
                step(&format!("load Citus {}", version.version), CitusCommand::Load(version)),
                StepRecord::new("restart PostgreSQL, one server at a time", restart, 3 * STEP_MS),
                step("record that the database needs Citus", CitusCommand::Confirm),
            ]);
            self.undo.push(step("unload Citus unless it is in use", CitusCommand::Abort));
        }
        self.job("prepare the Citus extension", CitusJob::Install);
        Ok(())
    }

    fn add_shard(&mut self) -> Result<u32, Failure> {
        let database = self.database;
        let (name, shard) = (&database.name, shards::next(database)?);
        self.enable(database.postgres.citus.as_ref())?;
        let replicated = Work::ShardReplicated { database: name.clone(), shard };
        self.steps.extend([
            apply(name, &format!("add shard {shard}"), DatabaseCommand::AddShard { shard }),
            StepRecord::new(
                format!("wait for the replicas of shard {shard}"),
                replicated,
                3 * STEP_MS,
            ),
        ]);
        self.undo.extend(removal(name, shard));
        Ok(shard)
    }
}

fn removal(database: &str, shard: u32) -> [StepRecord; 2] {
    [
        job(database, format!("move all rows off shard {shard}"), CitusJob::Drain { shard }),
        apply(database, &format!("remove shard {shard}"), DatabaseCommand::DropShard { shard }),
    ]
}

fn job(database: &str, what: impl Into<String>, job: CitusJob) -> StepRecord {
    let job = DatabaseJob::Citus { store: database.to_owned(), job };
    StepRecord::new(what, Work::DatabaseUpgrade(UpgradeWork::Job(job)), JOB_MS)
}

fn apply(database: &str, what: &str, change: DatabaseCommand) -> StepRecord {
    let command = Command::Database { database: database.to_owned(), change };
    StepRecord::new(what, Work::Apply(vec![command]), STEP_MS)
}
