//! Rolling upgrades of `rungd`; see `docs/design/upgrades.md`.
//!
//! The operation is the only state. Placement, primaries and DNS derive the node to avoid from
//! its current step, so a failed or canceled upgrade leaves nothing to clean up.

use rung_api::soft::CopyKind;
use rung_api::{Binary, StepState, UpgradePhase};
use rung_proto::{GroupId, NodeId, OperationId, Role};

use crate::queries::databases::postgres::immovable_tables;
use crate::queries::view::View;
use crate::state::operation::{OperationRecord, StepRecord, Work};
use crate::state::upgrade::{KIND, UpgradeTask};
use crate::state::{ShardRecord, State};

#[cfg(test)]
mod tests;
/// The roles that move to other nodes before a restart. Stores keep their replicas in place.
pub(crate) const MOVABLE_ROLES: [Role; 3] = [Role::Web, Role::Worker, Role::Cache];

/// What an upgrade requires of one node now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Instruction<'a> {
    /// Have the binary ready.
    Stage(&'a Binary),
    /// Run the binary on trial, for at most this long.
    Restart { binary: &'a Binary, timeout_ms: u64 },
    /// The node has passed the health gate.
    Keep,
    /// The upgrade ended before the node passed the health gate.
    Abort,
}

pub(crate) fn task(step: &StepRecord) -> Option<&UpgradeTask> {
    match &step.work {
        Work::Upgrade(task) => Some(&**task),
        _ => None,
    }
}

/// The upgrade that has not finished, if any.
pub fn running(state: &State) -> Option<&OperationRecord> {
    state.operations.values().find(|it| !it.state.is_finished() && it.kind == KIND)
}

fn current_task(state: &State) -> Option<(OperationId, &UpgradeTask)> {
    let operation = running(state)?;
    Some((operation.id, task(operation.current_step()?.1)?))
}

/// The instruction of an operation for a node, unless the node is not part of it.
pub fn instruction(operation: &OperationRecord, node: NodeId) -> Option<Instruction<'_>> {
    let UpgradeTask::Stage { binary, .. } = task(operation.steps.first()?)? else { return None };
    let restart = operation.steps.iter().find(
        |step| matches!(task(step), Some(UpgradeTask::Restart { node: it, .. }) if *it == node),
    )?;
    Some(match restart.state {
        StepState::Waiting => Instruction::Stage(binary),
        StepState::Running => Instruction::Restart { binary, timeout_ms: restart.budget_ms },
        StepState::Done => Instruction::Keep,
        StepState::Failed | StepState::Skipped => Instruction::Abort,
    })
}

pub(crate) fn phase(operation: OperationId, node: NodeId, view: &View) -> Option<&UpgradePhase> {
    view.soft.get(&node)?.upgrade.phase(operation)
}

/// The node that must not receive clients or be a primary, from its evacuation until it has
/// passed the health gate.
pub fn withdrawn_node(state: &State) -> Option<NodeId> {
    match current_task(state)?.1 {
        UpgradeTask::Evacuate { node, .. } | UpgradeTask::Restart { node, .. } => Some(*node),
        _ => None,
    }
}

/// The node that should give up a role. Processes may return as soon as the new binary runs, so
/// that the health gate covers them. Cache keys return later, because a crash would lose them.
pub(crate) fn leaving_node(role: Role, state: &State, view: &View) -> Option<NodeId> {
    if !MOVABLE_ROLES.contains(&role) {
        return None;
    }
    let (operation, node) = (running(state)?.id, withdrawn_node(state)?);
    let is_leaving = match phase(operation, node, view) {
        Some(UpgradePhase::Installed) => false,
        Some(UpgradePhase::Started | UpgradePhase::Settled) => role == Role::Cache,
        _ => true,
    };
    is_leaving.then_some(node)
}

/// The node that should become the primary of a shard: the target of `ctl promote`, or the
/// choice of the scheduler or of an upgrade.
pub fn preferred_primary(shard: &ShardRecord, state: &State, view: &View) -> Option<NodeId> {
    shard.preferred.or(shard.placement.handover).or_else(|| match current_task(state)? {
        (id, UpgradeTask::Evacuate { node, .. } | UpgradeTask::Restart { node, .. })
            if phase(id, *node, view) != Some(&UpgradePhase::Installed) =>
        {
            successor(shard.group, *node, state, view)
        }
        (_, UpgradeTask::ReturnPrimaries { node, groups }) => {
            groups.contains(&shard.group).then_some(*node)
        }
        _ => None,
    })
}

/// The replica that can take over if `node` is the primary, preferably a near one. A primary
/// whose unlogged tables cannot move has none, and restarts in place.
pub(crate) fn successor(
    group: GroupId,
    node: NodeId,
    state: &State,
    view: &View,
) -> Option<NodeId> {
    let (_, primary) = view.primary(group).filter(|(primary, _)| *primary == node)?;
    if immovable_tables(group, view).is_some() {
        return None;
    }
    let dc = |id: &NodeId| state.nodes.get(id).map(|record| record.dc.as_str());
    let can_lead = |id: &NodeId| {
        view.is_current(*id, group)
            && view.copy(*id, group).is_some_and(|it| it.kind == CopyKind::Replica)
    };
    let distance = |id: &NodeId| (state.is_away(*id, dc(&node)), dc(id) != dc(&node), *id);
    primary.voters.iter().copied().filter(can_lead).min_by_key(distance)
}

/// Whether a node may still return to an older binary, which a newer format would lock out of
/// its data.
pub(crate) fn holds_format(state: &State, view: &View) -> bool {
    running(state).is_some() || view.soft.values().any(|soft| soft.upgrade.is_on_trial())
}

/// The groups of which a node has a healthy replica or witness.
pub(crate) fn healthy_replicas(node: NodeId, view: &View) -> Vec<GroupId> {
    let replicas = view.soft.get(&node).into_iter().flat_map(|soft| &soft.databases);
    replicas.filter(|it| view.is_current(node, it.group)).map(|it| it.group).collect()
}
