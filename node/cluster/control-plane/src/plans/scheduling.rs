//! Plans for pools, replica counts and rebalancing.

use rung_api::Rebalance;
use rung_proto::{Code, Failure, NodeId, Role};

use super::databases::{database_subject, find_database};
use super::roles::{refuse_too_few_nodes, role_subject};
use super::{Planned, STEP_MS, drain_step_ms};
use crate::decisions::scheduler;
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand, SchedulerCommand};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::rules::rules;
use crate::state::{Pin, PoolRecord, State, words};

/// `size` is `None` for a pool that grows automatically.
pub(super) fn scale_pool(
    role: Role,
    size: Option<u32>,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    if !rules(role).holds_copies {
        return Err(Failure::new(Code::Usage, format!("the {role} role has no pool"))
            .next("use --pool with db, queue, files or redis"));
    }
    let before = state.scheduling.pool(role);
    let Some(size) = size else {
        let command =
            SchedulerCommand::SetPool { role, record: PoolRecord { fixed: false, ..before } };
        let summary = format!("let the {role} pool grow automatically");
        let result = format!("the {role} pool grows with new stores and shards");
        return Ok(before.fixed.then(|| setting("scale", command, summary, result)));
    };
    let nodes = words::count(size.into(), "node");
    let too_small = Failure::new(Code::Precondition, format!("a pool of {nodes} is too small"));
    let replicas = state.max_replica_count(role).max(1);
    if (size as usize) < replicas {
        return Err(too_small
            .because(format!("a shard needs {}", words::count(replicas as u64, "node")))
            .next(format!("lower the number of replicas first, with `ctl scale {role} N`")));
    }
    let pinned = state.nodes.keys().filter(|it| state.pin(**it, role) == Some(Pin::Include));
    if pinned.count() > size as usize {
        return Err(too_small
            .because(format!("the {role} role is pinned to more nodes"))
            .next(format!("remove it from a node with `ctl role rm NODE {role}`")));
    }
    refuse_too_few_nodes(role, size, state, view)?;
    let record = PoolRecord { size, fixed: true, ..before };
    // Busy queues count as movable only once the operation runs.
    let is_unchanged = record == before && role != Role::Queue;
    if is_unchanged && scheduler::balanced(Some(role), state, view) == Progress::Reached {
        return Ok(None);
    }
    Ok(Some(NewOperation {
        kind: "scale".to_owned(),
        summary: format!("scale the {role} pool from {} to {nodes}", state.role(role).owners.len()),
        result: format!("the {role} pool has {nodes}"),
        subjects: vec![role_subject(role)],
        initial: vec![SchedulerCommand::SetPool { role, record }.into()],
        steps: vec![
            StepRecord::new(
                format!("wait for {role} to run on {nodes}"),
                Work::RoleCount { role },
                STEP_MS,
            ),
            StepRecord::new("spread the replicas", Work::Balanced { role: Some(role) }, STEP_MS),
        ],
        compensation: Vec::new(),
    }))
}

/// `count` includes the primary.
pub(super) fn scale_database(
    name: &str,
    count: u32,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let store = find_database(Some(name), state)?;
    let role = store.kind.role();
    if count == 0 {
        return Err(Failure::new(Code::Precondition, format!("{name} cannot be scaled to 0")));
    }
    if state.replica_count(store) == count as usize {
        return Ok(None);
    }
    refuse_too_few_nodes(role, count, state, view)?;
    let replicas = words::count(u64::from(count) - 1, "replica");
    let change = DatabaseCommand::SetReplicaCount { count: Some(count) };
    Ok(Some(NewOperation {
        kind: "scale".to_owned(),
        summary: format!("scale {name} to a primary and {replicas}"),
        result: format!("{name} is scaled to a primary and {replicas}"),
        subjects: vec![role_subject(role), database_subject(name)],
        initial: vec![Command::Database { database: name.to_owned(), change }],
        steps: vec![StepRecord::new("wait for the replicas", Work::RoleCount { role }, STEP_MS)],
        compensation: Vec::new(),
    }))
}

/// Makes all stores of a role follow its default count again.
pub(super) fn reset_counts(role: Role, state: &State) -> Vec<Command> {
    let stores = state.stores_of(role).filter(|store| store.replica_count.is_some());
    let change = DatabaseCommand::SetReplicaCount { count: None };
    stores
        .map(|it| Command::Database { database: it.name.clone(), change: change.clone() })
        .collect()
}

/// The commands that put replicas on the target of `ctl role add` or `ctl move`, and those that
/// undo them. No other member has to leave the pool, and the source does not rejoin it.
pub(super) fn pin_replicas(
    role: Role,
    node: NodeId,
    from: Option<NodeId>,
    state: &State,
) -> (Vec<Command>, Vec<Command>) {
    let before = state.scheduling.pool(role);
    let size = match (before.size, state.owns(node, role), from) {
        (size @ 1.., false, None) => size + 1,
        (size @ 1.., true, Some(_)) => size - 1,
        (size, ..) => size,
    };
    let resize = |size| SchedulerCommand::SetPool { role, record: PoolRecord { size, ..before } };
    (
        vec![SchedulerCommand::Pin { role, node, from }.into(), resize(size).into()],
        vec![SchedulerCommand::Unpin { role, node }.into(), resize(before.size).into()],
    )
}

pub(super) fn rebalance(action: Rebalance, state: &State, view: &View) -> Result<Planned, Failure> {
    let change = |command, summary: &str, result: &str| {
        setting("rebalance", command, summary.to_owned(), result.to_owned())
    };
    let is_paused = state.scheduling.paused;
    match action {
        Rebalance::On => Ok(is_paused.then(|| {
            change(SchedulerCommand::SetPaused(false), "turn rebalancing on", "rebalancing is on")
        })),
        Rebalance::Off => Ok((!is_paused).then(|| {
            change(SchedulerCommand::SetPaused(true), "turn rebalancing off", "rebalancing is off")
        })),
        Rebalance::Unpin => Ok(Some(change(
            SchedulerCommand::UnpinAll,
            "unpin all replicas and primaries",
            "the scheduler may move all replicas and primaries",
        ))),
        Rebalance::Start if is_paused => {
            Err(Failure::new(Code::Precondition, "rebalancing is off")
                .next("run `ctl rebalance on`"))
        }
        Rebalance::Start => {
            let is_balanced = scheduler::balanced(None, state, view) == Progress::Reached;
            let step = "move replicas, primaries and processes".to_owned();
            Ok((!is_balanced).then(|| moves(vec![step], state)))
        }
        Rebalance::Preview => {
            let steps = scheduler::preview(state, view);
            Ok((!steps.is_empty()).then(|| moves(steps, state)))
        }
    }
}

fn moves(steps: Vec<String>, state: &State) -> NewOperation {
    let budget_ms = drain_step_ms(state);
    let step = |name| StepRecord::new(name, Work::Balanced { role: None }, budget_ms);
    NewOperation {
        kind: "rebalance".to_owned(),
        summary: "rebalance the cluster".to_owned(),
        result: "no move is left; pinned replicas, busy primaries and busy workers stay".to_owned(),
        subjects: vec!["rebalance".to_owned()],
        initial: vec![SchedulerCommand::Request.into()],
        steps: steps.into_iter().map(step).collect(),
        compensation: Vec::new(),
    }
}

fn setting(kind: &str, command: SchedulerCommand, summary: String, result: String) -> NewOperation {
    NewOperation {
        kind: kind.to_owned(),
        steps: vec![StepRecord::new(summary.clone(), Work::Apply(vec![command.into()]), STEP_MS)],
        summary,
        result,
        subjects: vec!["scheduler".to_owned()],
        initial: Vec::new(),
        compensation: Vec::new(),
    }
}
