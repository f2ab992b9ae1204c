//! The plan of `ctl grow`. Each finished step is useful alone, so a failure rolls none back.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{Code, Failure, Role};

use super::databases::find_database;
use super::{Planned, STEP_MS, drain_step_ms, refuse_if_busy, roles, scale, shards};
use crate::queries::cpu::{HotPrimary, hot_primaries};
use crate::queries::growth::{Growth, Part, Target, stored_mib};
use crate::queries::roles::candidates;
use crate::queries::view::View;
use crate::state::command::SchedulerCommand;
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::words::{cores, count};
use crate::state::{DatabaseRecord, MAX_SHARDS, PoolRecord, State, StoreKind};

/// Hot primaries that share a node and use this many millicpus are reason enough for a plan.
const CROWDED: f64 = 500.0;

struct Planner<'a> {
    operation: NewOperation,
    primaries: Vec<HotPrimary<'a>>,
    /// The shards of `primaries`, and those that will be split off them.
    hot: BTreeMap<String, BTreeSet<u32>>,
    state: &'a State,
    view: &'a View,
}

pub(super) fn plan(split: &[String], state: &State, view: &View) -> Result<Planned, Failure> {
    if state.scheduling.paused {
        return Err(
            Failure::new(Code::Precondition, "rebalancing is off").next("run `ctl rebalance on`")
        );
    }
    let nodes = count(state.nodes.keys().filter(|it| view.is_up(**it)).count() as u64, "node");
    let operation = NewOperation {
        kind: "grow".to_owned(),
        summary: format!("spread the work over {nodes}"),
        result: format!("the work is spread over {nodes}"),
        subjects: vec!["rebalance".to_owned()],
        initial: Vec::new(),
        steps: Vec::new(),
        compensation: Vec::new(),
    };
    refuse_if_busy(&operation, state)?;
    let primaries = hot_primaries(state, view);
    let mut plan = Planner { operation, primaries, hot: BTreeMap::new(), state, view };
    for primary in &plan.primaries {
        plan.hot.entry(primary.store.name.clone()).or_default().insert(primary.shard);
    }
    for role in Role::ALL {
        for target in Growth::of(role, state, view).targets {
            plan.widen(role, target)?;
        }
    }
    let databases = BTreeSet::from_iter(split).into_iter().map(|it| find_database(Some(it), state));
    let databases = databases.collect::<Result<Vec<_>, _>>()?;
    let largest = databases.iter().map(|it| stored_mib(it, view)).max().unwrap_or(0);
    for database in databases {
        if stored_mib(database, view) * 10 >= largest || plan.hot.contains_key(&database.name) {
            plan.split(database)?;
        }
    }
    if plan.operation.steps.is_empty() && !plan.has_crowded_node() {
        return Ok(None);
    }
    plan.rebalance();
    Ok(Some(plan.operation))
}

impl Planner<'_> {
    fn step(&mut self, name: impl Into<String>, work: Work, budget_ms: u64) {
        self.operation.steps.push(StepRecord::new(name, work, budget_ms));
    }

    fn widen(&mut self, role: Role, target: Target) -> Result<(), Failure> {
        let Self { state, view, .. } = *self;
        let Target { part, count, reason } = target;
        let planned = match part {
            Part::Pool => {
                let record = PoolRecord { size: count, ..state.scheduling.pool(role) };
                self.operation.initial.push(SchedulerCommand::SetPool { role, record }.into());
                let size = state.pool_size(role);
                let name = format!("scale the {role} pool from {size} to {count} nodes: {reason}");
                self.step(name, Work::RoleCount { role }, STEP_MS);
                self.operation.subjects.push(roles::role_subject(role));
                None
            }
            Part::Nodes => {
                self.operation.subjects.push(roles::role_subject(role));
                roles::scale_role(role, count, state, view)?
            }
            // The app is no subject, because the scheduler would then move nothing of it.
            Part::Processes { app, process } => {
                let (app, process) = (Some(app), process.or(Some("web")));
                let asked =
                    scale::Asked { app, process, min: count, max: count, target_wait_ms: None };
                scale::processes(&asked, state, view)?
            }
        };
        if let Some(planned) = planned {
            refuse_if_busy(&planned, state)?;
            self.operation.initial.extend(planned.initial);
            for step in planned.steps {
                self.step(format!("{}: {reason}", planned.summary), step.work, step.budget_ms);
            }
        }
        Ok(())
    }

    /// Gives each node of the pool at the app's home a primary of the database. Shard numbers are
    /// never reused, so half of them are left to the operator.
    fn split(&mut self, database: &DatabaseRecord) -> Result<(), Failure> {
        let Self { state, view, .. } = *self;
        let (hosts, home) = (candidates(Role::Db, state, view), state.home(&database.name));
        let at_home = hosts.iter().filter(|node| !state.is_away(node.id, home)).count();
        let mut nodes = hosts.len();
        if state.scheduling.pool(Role::Db).fixed {
            nodes = nodes.min(state.pool_size(Role::Db));
        }
        let (name, present) = (&database.name, database.shards.len() as u32);
        let missing = (nodes.min(at_home) as u32).saturating_sub(present);
        let first = shards::next(database).unwrap_or(MAX_SHARDS);
        let new = first..(first + missing).min(MAX_SHARDS / 2);
        if new.is_empty() || nodes <= state.replica_count(database) {
            return Ok(());
        }
        let wanted = present + new.len() as u32;
        // The step plans the split again; this refuses an impossible one before anything changes.
        shards::split_into(name, wanted, state, view)?;
        self.hot.entry(name.clone()).and_modify(|shards| shards.extend(new));
        let (mib, held) = (stored_mib(database, view), count(present.into(), "shard"));
        let start = if database.kind == StoreKind::Postgres { present + 1 } else { wanted };
        for shards in start..=wanted {
            let step = format!("split {name} into {shards} shards: it has {mib} MiB in {held}");
            // The steps of the split have their own time limits.
            self.step(step, Work::Split { database: name.clone(), shards }, u64::MAX);
        }
        Ok(())
    }

    /// Whether hot primaries share a node, and the scheduler does not know of one of them.
    fn has_crowded_node(&self) -> bool {
        let is_new = |it: &&HotPrimary| !self.state.scheduling.is_hot(&it.store.name, it.shard);
        self.primaries.iter().filter(is_new).any(|new| {
            let together = self.primaries.iter().filter(|it| it.node == new.node);
            together.clone().count() > 1 && together.map(|it| it.cpu).sum::<f64>() >= CROWDED
        })
    }

    fn rebalance(&mut self) {
        if self.primaries.len() > 1 {
            let hot = std::mem::take(&mut self.hot);
            let stores = Vec::from_iter(hot.keys().cloned()).join(", ");
            let cpu = cores(self.primaries.iter().map(|it| it.cpu).sum());
            let name = format!("keep the hot primaries of {stores} apart: they use {cpu}");
            self.step(name, Work::Apply(vec![SchedulerCommand::SetHot(hot).into()]), STEP_MS);
        }
        let name = "move replicas, primaries and processes to the emptiest nodes";
        self.step(name, Work::Balanced { role: None }, drain_step_ms(self.state));
        if self.state.stores_of(Role::Queue).next().is_some() {
            let name = "move busy queues off crowded nodes; their running jobs are redelivered";
            self.step(name, Work::Balanced { role: Some(Role::Queue) }, STEP_MS);
        }
    }
}
