//! Plans for nodes: drain, cordon, remove.

use rung_api::Consent;
use rung_proto::{Code, Failure, Role};

use super::{Planned, STEP_MS, drain_step_ms, find_node, no_candidate, node_subject};
use crate::queries::databases::{node_removal, postgres};
use crate::queries::progress;
use crate::queries::roles::{self, has_role};
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{Effect, NewOperation, OperationRecord, StepRecord, Work};
use crate::state::{NodeRecord, State};

/// Refuses when nothing could take over what a node has.
pub(super) fn refuse_last(node: &NodeRecord, state: &State, view: &View) -> Result<(), Failure> {
    let has = |role: &Role| has_role(node.id, *role, state, view);
    for role in Role::ALL.into_iter().filter(has) {
        let others = roles::candidates(role, state, view).iter().any(|other| other.id != node.id);
        if !others {
            return Err(Failure::new(
                Code::NoCandidate,
                format!("no node can take over the {role} role from {}", node.name),
            )
            .because(no_candidate(role, state, view).why)
            .next("add another node first"));
        }
    }
    Ok(())
}

pub(super) fn drain(name: &str, state: &State, view: &View) -> Result<Planned, Failure> {
    let node = find_node(name, state)?;
    if node.draining && progress::is_empty(node.id, state, view) {
        return Ok(None);
    }
    refuse_last(node, state, view)?;
    postgres::refuse_to_leave(node, state, view)?;
    let empty = Work::NodeEmpty { node: node.id };
    let mut steps =
        vec![StepRecord::new(format!("wait for {name} to be empty"), empty, drain_step_ms(state))];
    steps.extend(super::volumes::recovery_steps(node, state, view));
    steps.extend(redundancy_warning(node, state, view));
    Ok(Some(NewOperation {
        kind: "drain".to_owned(),
        summary: format!("drain {name}"),
        result: format!("{name} is drained"),
        subjects: vec![node_subject(name)],
        initial: vec![Command::SetDraining { node: node.id, on: true }],
        steps,
        compensation: Vec::new(),
    }))
}

/// A store needs three nodes to survive the loss of one.
fn redundancy_warning(node: &NodeRecord, state: &State, view: &View) -> Option<StepRecord> {
    let remaining =
        |role| roles::candidates(role, state, view).iter().filter(|it| it.id != node.id).count();
    let affected = state.databases.values().filter(|store| {
        let mut replicas = store.shards.values().map(|it| &it.placement.replicas);
        replicas.any(|it| it.len() > 1 && it.contains(&node.id)) && remaining(store.kind.role()) < 3
    });
    let names = Vec::from_iter(affected.map(|it| it.name.as_str()));
    let more =
        if names.len() > 1 { format!(" and {} more", names.len() - 1) } else { String::new() };
    let name = format!(
        "warning: this ends the redundancy of {}{more}; add a node before another fails",
        names.first()?
    );
    Some(StepRecord::new(name, Work::Apply(Vec::new()), STEP_MS))
}

pub(super) fn cordon(name: &str, on: bool, state: &State) -> Result<Planned, Failure> {
    let node = find_node(name, state)?;
    let nothing = if on { node.cordoned } else { !node.cordoned && !node.draining };
    if nothing {
        return Ok(None);
    }
    let mut initial = vec![Command::SetCordoned { node: node.id, on }];
    if !on {
        initial.push(Command::SetDraining { node: node.id, on: false });
    }
    let new = NewOperation {
        kind: if on { "cordon" } else { "uncordon" }.to_owned(),
        summary: if on { format!("cordon {name}") } else { format!("uncordon {name}") },
        result: format!("{name} is {}", if on { "cordoned" } else { "uncordoned" }),
        subjects: vec![node_subject(name)],
        initial,
        steps: Vec::new(),
        compensation: Vec::new(),
    };
    Ok(Some(if on { new } else { canceling_drains(new, state) }))
}

fn is_drain(operation: &OperationRecord) -> bool {
    matches!(operation.kind.as_str(), "drain" | "dc-drain")
}

/// Makes `new` cancel the running drains that affect only its nodes.
pub(super) fn canceling_drains(mut new: NewOperation, state: &State) -> NewOperation {
    for drain in state.operations.values().filter(|it| is_drain(it) && !it.state.is_finished()) {
        if drain.subjects.iter().all(|subject| new.subjects.contains(subject)) {
            // Subjects are checked before the initial commands run.
            new.subjects.retain(|subject| !drain.subjects.contains(subject));
            new.initial.push(Command::CancelOperation { id: drain.id });
        }
    }
    new
}

/// The commands that allow placement again on the nodes of a canceled drain.
pub(super) fn undo_drain(operation: &OperationRecord) -> impl Iterator<Item = Command> {
    operation.steps.iter().filter_map(move |step| match step.work {
        Work::NodeEmpty { node } if is_drain(operation) => {
            Some(Command::SetDraining { node, on: false })
        }
        _ => None,
    })
}

/// The least that caches may be limited to, in bytes: what one app gets at least.
const LEAST_CACHES: u64 = 1 << 20;

pub(super) fn limit_caches(
    name: Option<&str>,
    bytes: Option<u64>,
    state: &State,
) -> Result<Planned, Failure> {
    let node = name.map(|name| find_node(name, state)).transpose()?.map(|node| node.id);
    if bytes.is_some_and(|bytes| bytes < LEAST_CACHES) {
        return Err(Failure::new(Code::Usage, "the cache limit must be at least 1MB")
            .next("to disable caching, remove [cache] from each app's rung.toml"));
    }
    if !state.cache_limits.clone().set(node, bytes) {
        return Ok(None);
    }
    let place = name.unwrap_or("every node");
    let limit = match name {
        Some(name) => format!("the cache memory limit of {name}"),
        None => "the default cache memory limit".to_owned(),
    };
    Ok(Some(NewOperation {
        kind: "cache-limit".to_owned(),
        summary: match bytes {
            Some(bytes) => format!("limit cache memory to {} MB on {place}", bytes >> 20),
            None => format!("remove the cache memory limit on {place}"),
        },
        result: match bytes {
            Some(bytes) => format!("{limit} is {} MB", bytes >> 20),
            None => format!("{limit} was removed"),
        },
        subjects: vec!["cache-limits".to_owned()],
        initial: vec![Command::LimitCaches { node, bytes }],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}

pub(super) fn remove_node(
    name: &str,
    consent: Consent,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let node = find_node(name, state)?;
    refuse_last(node, state, view)?;
    postgres::refuse_to_leave(node, state, view)?;
    let may_lose_data = node_removal::check_plan(node.id, consent, state, view)?;
    let mut operation = NewOperation {
        kind: "node-remove".to_owned(),
        summary: format!("remove {name} from the cluster"),
        result: format!("{name} was removed from the cluster"),
        subjects: vec![node_subject(name)],
        initial: vec![Command::SetDraining { node: node.id, on: true }],
        steps: vec![
            StepRecord::new(
                format!("wait for {name} to be empty"),
                Work::NodeEmpty { node: node.id },
                drain_step_ms(state),
            ),
            StepRecord::new(
                format!("remove {name} from the cluster state"),
                Work::Apply(vec![Command::RemoveNode { node: node.id }]),
                STEP_MS,
            ),
        ],
        compensation: Vec::new(),
    };
    if may_lose_data {
        operation.set_effect(Effect::AcceptsDataLoss);
    }
    Ok(Some(operation))
}
