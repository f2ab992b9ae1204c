//! Keeps the removal of a node from taking the majority of a store with it.
//!
//! A node that is down can return with its replicas, and a removed one cannot. So the voters that
//! remain in the cluster count, whether or not they are up.

use rung_api::Consent;
use rung_proto::{Code, Failure, NodeId};

use super::SETTLED_MS;
use crate::queries::databases::recovery::missing_consent;
use crate::queries::lifecycle::last_voters;
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::Command;
use crate::state::operation::{Effect, OperationRecord, StepRecord, Work};

/// Checks a new removal, and returns whether it may lose data.
pub(crate) fn check_plan(
    node: NodeId,
    consent: Consent,
    state: &State,
    view: &View,
) -> Result<bool, Failure> {
    // A node that is up hands its replicas over first.
    match loss(node, state, view).filter(|_| !view.is_up(node)) {
        None => Ok(false),
        Some(_) if consent.data_loss && consent.fenced => Ok(true),
        Some(failure) => Err(failure.next(missing_consent(consent))),
    }
}

/// Checks again before the step that removes the node, which may have failed while it was drained.
pub(crate) fn check_step(
    operation: &OperationRecord,
    step: &StepRecord,
    state: &State,
    view: &View,
) -> Progress {
    let node = removed_by(step).filter(|_| !operation.has_effect(Effect::AcceptsDataLoss));
    let Some(node) = node else { return Progress::Reached };
    match loss(node, state, view) {
        Some(failure) if !view.is_up(node) => {
            Progress::Failed(failure.next(missing_consent(Consent::default())))
        }
        Some(_) if !view.is_since(node, SETTLED_MS) => {
            Progress::Waiting("it may not have reported all of its replicas yet".to_owned())
        }
        _ => Progress::Reached,
    }
}

/// Whether a running removal of the node may lose data.
pub(crate) fn accepts_loss(node: NodeId, state: &State) -> bool {
    let running = state.operations.values().filter(|it| !it.state.is_finished());
    let mut steps =
        running.filter(|it| it.has_effect(Effect::AcceptsDataLoss)).flat_map(|it| it.steps.iter());
    steps.any(|step| removed_by(step) == Some(node))
}

fn removed_by(step: &StepRecord) -> Option<NodeId> {
    let Work::Apply(commands) = &step.work else { return None };
    commands.iter().find_map(|command| match command {
        Command::RemoveNode { node } => Some(*node),
        _ => None,
    })
}

fn loss(node: NodeId, state: &State, view: &View) -> Option<Failure> {
    let running = state.operations.values().filter(|it| !it.state.is_finished());
    let leaving = running.flat_map(|it| it.steps.iter()).filter_map(removed_by);
    let leaving: Vec<NodeId> = leaving.filter(|it| !view.is_up(*it)).chain([node]).collect();
    let remains = |voter: &&NodeId| state.nodes.contains_key(voter) && !leaving.contains(voter);
    let mut reasons = Vec::new();
    for store in state.databases.values() {
        for (number, shard) in store.shards.iter().filter(|(_, shard)| shard.founded) {
            let name = format!("{}/{number}", store.name);
            let Some(voters) = last_voters(shard, view) else {
                reasons
                    .push(format!("no replica of {name} is reachable, and this node may have one"));
                continue;
            };
            let (left, all) = (voters.iter().filter(remains).count(), voters.len());
            if voters.contains(&node) && left * 2 <= all {
                reasons.push(format!("{name} would have {left} of {all} voting replicas left"));
            }
        }
    }
    for volume in state.volumes.values().filter(|it| it.node() == Some(node)) {
        reasons.push(format!("it has the volume of {}, which is not replicated", volume.app));
    }
    let what = format!("removing {} may lose data", state.node_name(node));
    (!reasons.is_empty()).then(|| Failure::new(Code::DataLoss, what).because(reasons.join("; ")))
}
