//! Plans for roles: how many nodes have one, and which.

use rung_proto::{Code, Failure, NodeId, Role};

use super::{Planned, STEP_MS, drain_step_ms, find_node, no_candidate, node_subject, scheduling};
use crate::queries::databases::postgres;
use crate::queries::roles::{self, has_role, owners};
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::rules::{Owners, rules};
use crate::state::{NodeRecord, Pin, ReplicaSet, State, words};

pub(super) fn role_subject(role: Role) -> String {
    format!("role/{role}")
}

pub(super) fn scale_role(
    role: Role,
    count: u32,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    if matches!(rules(role).owners, Owners::Processes { .. }) {
        return Err(Failure::new(
            Code::Usage,
            format!("{role} is scaled by instance count, not by node count"),
        )
        .next(format!("run `ctl scale {role} N` or `ctl role add NODE {role}`")));
    }
    if role == Role::Control && !matches!(count, 1 | 3 | 5) {
        return Err(Failure::new(Code::Usage, "the control group must have 1, 3 or 5 voters"));
    }
    if count == 0 && !rules(role).optional {
        return Err(Failure::new(Code::Precondition, format!("{role} cannot be scaled to 0")));
    }
    let mut initial = scheduling::reset_counts(role, state);
    if state.role(role).want == count && initial.is_empty() {
        return Ok(None);
    }
    refuse_too_few_nodes(role, count, state, view)?;
    let pinned = state.nodes.values().filter(|n| n.pins.get(&role) == Some(&Pin::Include)).count();
    // The pinned members of a pool that is wider than the count do not all hold every store.
    let is_wide =
        rules(role).holds_copies && state.role(role).owners.len() > state.role(role).want as usize;
    if pinned > count as usize && !is_wide {
        return Err(Failure::new(
            Code::Precondition,
            format!("the {role} role is pinned to {}", words::count(pinned as u64, "node")),
        )
        .next(format!("remove it from a node with `ctl role rm NODE {role}`")));
    }
    let nodes = words::count(u64::from(count), "node");
    initial.push(Command::SetRoleWant { role, want: count });
    Ok(Some(NewOperation {
        kind: "scale".to_owned(),
        summary: format!("scale {role} from {} to {nodes}", state.role(role).want),
        result: format!("the {role} role is scaled to {nodes}"),
        subjects: vec![role_subject(role)],
        initial,
        steps: vec![StepRecord::new(
            format!("wait for {role} to run on {nodes}"),
            Work::RoleCount { role },
            STEP_MS,
        )],
        compensation: Vec::new(),
    }))
}

pub(super) fn refuse_too_few_nodes(
    role: Role,
    count: u32,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let possible = roles::candidates(role, state, view).len();
    if possible < count as usize {
        return Err(Failure::new(
            Code::NoCandidate,
            format!(
                "cannot scale {role} to {count}: the cluster has {}",
                words::count(possible as u64, "eligible node")
            ),
        )
        .next("add or uncordon a node"));
    }
    Ok(())
}

/// What gives a role to a node, and what takes the decision back.
fn take_on(
    node: &NodeRecord,
    role: Role,
    from: Option<NodeId>,
    state: &State,
) -> (Vec<Command>, Vec<Command>) {
    let (mut commands, mut back) = match rules(role).holds_copies {
        true => scheduling::pin_replicas(role, node.id, from, state),
        false => Default::default(),
    };
    commands.push(Command::SetPin { node: node.id, role, pin: Some(Pin::Include) });
    if role != Role::Control {
        commands.push(Command::AssignRole { role, node: node.id });
    }
    back.push(pin_as_it_is(node, role));
    (commands, back)
}

fn pin_as_it_is(node: &NodeRecord, role: Role) -> Command {
    Command::SetPin { node: node.id, role, pin: node.pins.get(&role).copied() }
}

fn undo(commands: Vec<Command>) -> Vec<StepRecord> {
    vec![StepRecord::new("restore the previous role assignments", Work::Apply(commands), STEP_MS)]
}

fn refuse_unusable(node: &NodeRecord, role: Role, view: &View) -> Result<(), Failure> {
    let name = &node.name;
    if !view.is_up(node.id) {
        return Err(Failure::new(Code::Precondition, format!("{name} is down"))
            .next("start it, then try again"));
    }
    if node.draining || node.cordoned {
        return Err(Failure::new(Code::Precondition, format!("{name} does not accept new roles"))
            .because(if node.draining { "it is being drained" } else { "it is cordoned" })
            .next(format!("run `ctl node uncordon {name}`")));
    }
    if view.is_broken(node.id, role) {
        return Err(Failure::new(
            Code::Precondition,
            format!("{name} could not keep {role} running"),
        )
        .next(format!("see `ctl logs {role}`, then start {name} again")));
    }
    Ok(())
}

/// The control group has as many voters as wanted and no more, so all of them
/// cannot be pinned and another one as well.
fn refuse_too_many_pinned_voters(
    node: &NodeRecord,
    giver: Option<NodeId>,
    state: &State,
) -> Result<(), Failure> {
    let pinned = |other: &&NodeRecord| {
        other.id != node.id
            && Some(other.id) != giver
            && other.pins.get(&Role::Control) == Some(&Pin::Include)
    };
    let names: Vec<&str> =
        state.nodes.values().filter(pinned).map(|other| other.name.as_str()).collect();
    let want = state.role(Role::Control).want;
    if names.len() < want as usize {
        return Ok(());
    }
    Err(Failure::new(
        Code::Precondition,
        format!("every control voter is pinned ({want} in total)"),
    )
    .because(format!("pinned voters: {}", names.join(", ")))
    .next("move the role from a pinned voter with `ctl move control`, or run `ctl scale control`"))
}

pub(super) fn add_role(
    name: &str,
    role: Role,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let node = find_node(name, state)?;
    let mut shards = state.stores_of(role).flat_map(|store| store.shards.values());
    let lacks = |set: &ReplicaSet| !set.keeps(node.id) && !set.pinned.contains(&node.id);
    let lacks_replica = rules(role).holds_copies && shards.any(|shard| lacks(&shard.placement));
    let is_complete = has_role(node.id, role, state, view) && !lacks_replica;
    if is_complete && state.pin(node.id, role) == Some(Pin::Include) {
        return Ok(None);
    }
    refuse_unusable(node, role, view)?;
    let (mut initial, mut back) = take_on(node, role, None, state);
    let had = state.role(role);
    match rules(role).owners {
        Owners::Voters => refuse_too_many_pinned_voters(node, None, state)?,
        // Nobody else is to lose the role because one more gets it.
        Owners::Asked if !is_complete => {
            let max = if rules(role).holds_copies { had.want } else { u32::MAX };
            let others = had.owners.keys().filter(|owner| **owner != node.id).count() as u32;
            let want = had.want.max(others.min(max) + 1);
            if want != had.want {
                initial.push(Command::SetRoleWant { role, want });
                back.push(Command::SetRoleWant { role, want: had.want });
            }
        }
        Owners::Asked | Owners::Processes { .. } => {}
    }
    Ok(Some(NewOperation {
        kind: "role-add".to_owned(),
        summary: format!("assign the {role} role to {name}"),
        result: format!("{name} has the {role} role"),
        subjects: vec![role_subject(role), node_subject(name)],
        initial,
        steps: vec![StepRecord::new(
            format!("wait for {role} on {name}"),
            Work::RoleOn { role, node: node.id },
            STEP_MS,
        )],
        compensation: undo(back),
    }))
}

pub(super) fn remove_role(
    name: &str,
    role: Role,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let node = find_node(name, state)?;
    if !has_role(node.id, role, state, view) && state.pin(node.id, role) == Some(Pin::Exclude) {
        return Ok(None);
    }
    if role == Role::Db {
        postgres::refuse_to_leave(node, state, view)?;
    }
    let others = roles::candidates(role, state, view).iter().any(|other| other.id != node.id);
    let mut initial = vec![Command::SetPin { node: node.id, role, pin: Some(Pin::Exclude) }];
    let mut back = vec![pin_as_it_is(node, role)];
    if !others && rules(role).optional {
        initial.push(Command::SetRoleWant { role, want: 0 });
        back.push(Command::SetRoleWant { role, want: state.role(role).want });
    } else if !others {
        let without: Vec<&NodeRecord> =
            state.nodes.values().filter(|other| other.id != node.id).collect();
        let mut failure = no_candidate(role, state, view);
        if without.is_empty() {
            failure = failure.next("add another node first");
        }
        return Err(failure);
    }
    Ok(Some(NewOperation {
        kind: "role-rm".to_owned(),
        summary: format!("remove the {role} role from {name}"),
        result: format!("{name} no longer has the {role} role"),
        subjects: vec![role_subject(role), node_subject(name)],
        initial,
        steps: vec![StepRecord::new(
            format!("wait for {role} to stop on {name}"),
            Work::RoleOff { role, node: node.id },
            drain_step_ms(state),
        )],
        compensation: undo(back),
    }))
}

/// Who gives the role up in a move: the owner that was not pinned and joined
/// last, in the target's own data center if one is there.
pub(super) fn giver<'a>(
    role: Role,
    to: &NodeRecord,
    state: &'a State,
    view: &View,
) -> Option<&'a NodeRecord> {
    owners(role, state, view)
        .into_iter()
        .filter(|owner| *owner != to.id)
        .filter_map(|owner| state.nodes.get(&owner))
        .max_by_key(|node| {
            let pinned = node.pins.get(&role) == Some(&Pin::Include);
            (!view.is_up(node.id), !pinned, node.dc == to.dc, node.joined)
        })
}

pub(super) fn move_role(
    role: Role,
    name: &str,
    from: Option<&str>,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let node = find_node(name, state)?;
    let from = from.map(|from| find_node(from, state)).transpose()?;
    if let Some(from) = from
        && !has_role(from.id, role, state, view)
    {
        return Err(Failure::new(
            Code::Precondition,
            format!("{} does not have the {role} role", from.name),
        ));
    }
    if has_role(node.id, role, state, view) && from.is_none() {
        return Ok(None);
    }
    refuse_unusable(node, role, view)?;
    let mut steps = vec![StepRecord::new(
        format!("wait for {role} on {name}"),
        Work::RoleOn { role, node: node.id },
        STEP_MS,
    )];
    let is_named = from.is_some();
    let Some(from) = from.or_else(|| giver(role, node, state, view)) else {
        return Err(Failure::new(Code::Precondition, format!("no node has the {role} role"))
            .next(format!("run `ctl role add {name} {role}`")));
    };
    if from.id == node.id {
        return Err(Failure::new(
            Code::Usage,
            format!("cannot move {role} from {name} to the same node"),
        ));
    }
    if role == Role::Control {
        refuse_too_many_pinned_voters(node, Some(from.id), state)?;
    }
    if role == Role::Db {
        postgres::refuse_to_leave(from, state, view)?;
    }
    let (mut initial, mut back) = take_on(node, role, Some(from.id), state);
    back.push(pin_as_it_is(from, role));
    // The old owner stops once the new one serves. It may get the role again
    // later, so the exclusion is lifted when it has stopped.
    let exclude = Command::SetPin { node: from.id, role, pin: Some(Pin::Exclude) };
    let lift = Command::SetPin { node: from.id, role, pin: None };
    if role == Role::Control || rules(role).holds_copies {
        // Voters and replicas leave their group only when their successors have caught up.
        initial.push(exclude);
    } else {
        steps.push(StepRecord::new(
            format!("remove the {role} role from {}", from.name),
            Work::Apply(vec![exclude]),
            STEP_MS,
        ));
    }
    steps.push(StepRecord::new(
        format!("wait for {role} to stop on {}", from.name),
        Work::RoleOff { role, node: from.id },
        drain_step_ms(state),
    ));
    let mut result = format!("the {role} role was moved from {} to {name}", from.name);
    if role == Role::Control && is_named && would_vote_again(from.id, node.id, state, view) {
        result += &format!("; {0} is excluded until `ctl role add {0} control`", from.name);
    } else {
        steps.push(StepRecord::new(
            format!("make {} eligible for {role} again", from.name),
            Work::Apply(vec![lift]),
            STEP_MS,
        ));
    }
    Ok(Some(NewOperation {
        kind: "move".to_owned(),
        summary: format!("move {role} from {} to {name}", from.name),
        result,
        subjects: vec![role_subject(role), node_subject(name), node_subject(&from.name)],
        initial,
        steps,
        compensation: undo(back),
    }))
}

/// Whether the scheduler would return a moved vote, for example because another voter is public.
fn would_vote_again(from: NodeId, to: NodeId, state: &State, view: &View) -> bool {
    let (mut state, mut view) = (state.clone(), view.clone());
    state.nodes.entry(to).and_modify(|it| _ = it.pins.insert(Role::Control, Pin::Include));
    state.nodes.entry(from).and_modify(|it| _ = it.pins.remove(&Role::Control));
    view.voters.remove(&from);
    view.voters.insert(to);
    crate::decisions::placement::voters(&state, &view).contains(&from)
}
