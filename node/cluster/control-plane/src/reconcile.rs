//! The leader's loop: compare what should be with what is observed, and say the
//! next changes. Each call looks at everything afresh, so it does not matter
//! who called it last or whether what it said was carried out.

pub mod operation;

use std::collections::BTreeSet;

use rung_proto::{InstanceId, NodeId, Role};

use crate::decisions::scheduler::processes::Layout;
use crate::decisions::{databases, formats, instances, placement, rollout, runs};
use crate::queries::links::CutLinks;
use crate::queries::view::View;
use crate::state::command::Command;
pub use crate::state::operation::app_subject;
use crate::state::rules::{Owners, rules};
use crate::state::{InstanceRecord, State};

/// Changes proposed at once; the rest comes with the next look.
const MAX_COMMANDS: usize = 64;

/// Something for the leader to do.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Propose these as one entry.
    Propose(Command),
    /// Make exactly these nodes the control group's voters.
    ChangeVoters(BTreeSet<NodeId>),
    /// Let another voter lead, because this node is to stop being one or has cut links.
    TransferLeadership(NodeId),
}

/// What the leader `me` should do now; empty when all is as it should be.
pub fn reconcile(me: NodeId, state: &State, view: &View) -> Vec<Action> {
    if let Some(raise) = formats::change(state, view) {
        // What else is to be done may be done in new words after that.
        return vec![Action::Propose(raise)];
    }
    let mut actions = Vec::new();
    let mut layout = Layout::new(state, view);
    let moves = layout.rebalance();
    let mut commands = role_changes(&layout, state, view);
    commands.extend(crate::decisions::clock::correction(state, view.now_ms));
    commands.extend(crate::decisions::regions::changes(&layout, state, view));
    commands.extend(crate::decisions::own_files::changes(state, view));
    commands.extend(instances::changes(&layout, state, view).take(MAX_COMMANDS));
    commands.extend(moves);
    commands.extend(databases::changes(state, view));
    commands.extend(crate::decisions::zone_transfers::omission_change(state, view));
    commands.extend(runs::changes(&layout, state, view));
    commands.extend(crate::decisions::volumes::change(state, view));
    commands.extend(orphans(state));
    commands.extend(rollout::page::changes(&layout, state, view));
    commands.extend(crate::plans::previews::removal(state, view));
    commands.truncate(MAX_COMMANDS);
    commands.extend(crate::decisions::scheduler::changes(state, view));
    commands.extend(databases::removals(state, view));
    actions.extend(commands.into_iter().map(Action::Propose));
    for record in state.operations.values() {
        if let Some(update) = operation::advance(record, state, view) {
            let update = Box::new(update);
            actions.push(Action::Propose(Command::AdvanceOperation { id: record.id, update }));
        }
    }
    actions.extend(voter_changes(me, state, view));
    actions
}

/// Whether nothing urgent can become due before `until_ms` unless the state or the view changes.
pub fn is_quiet(state: &State, view: &View, until_ms: u64) -> bool {
    state.nodes.keys().all(|node| view.is_up(*node))
        && state.operations.values().all(|operation| operation.finished_ms.is_some())
        && state.instances.values().all(|instance| view.is_healthy(instance.node, instance.id))
        && !state.apps.values().any(|app| app.relocation.has_timer())
        && state.apps.values().all(|app| runs::due_jobs(app, until_ms).next().is_none())
}

fn voter_changes(me: NodeId, state: &State, view: &View) -> Option<Action> {
    let wanted = placement::voters(state, view);
    let can_lead =
        |node| wanted.contains(&node) && view.is_up(node) && !view.is_broken(node, Role::Control);
    if !view.voters_changing
        && let Some(node) = CutLinks::of(view).better_leader(me, &view.voters, can_lead)
    {
        return Some(Action::TransferLeadership(node));
    }
    if wanted == view.voters && !view.voters_changing {
        return None;
    }
    if !wanted.contains(&me) {
        // The leader leaves last: first the new set is made, with itself in it,
        // then another of it leads and takes this node out.
        let able = |node: &&NodeId| {
            view.voters.contains(node)
                && view.is_up(**node)
                && !view.is_broken(**node, Role::Control)
        };
        let successor = wanted.iter().find(able).copied();
        let complete = wanted.iter().all(|node| view.voters.contains(node));
        if let (Some(successor), true) = (successor, complete) {
            return Some(Action::TransferLeadership(successor));
        }
        let mut with_me = wanted;
        with_me.insert(me);
        return (with_me != view.voters).then_some(Action::ChangeVoters(with_me));
    }
    Some(Action::ChangeVoters(wanted))
}

fn role_changes(layout: &Layout, state: &State, view: &View) -> Vec<Command> {
    let mut commands = Vec::new();
    let placed = |role: &Role| rules(*role).owners != Owners::Voters;
    for role in Role::ALL.into_iter().filter(placed) {
        let wanted = match rules(role).owners {
            Owners::Processes { .. } => layout.owners(role),
            _ => placement::role_owners(role, state, view),
        };
        commands.extend(placement::homes::change(role, &wanted, state, view));
        let owners = state.role(role).owners;
        let missing: Vec<NodeId> =
            wanted.iter().copied().filter(|node| !owners.contains_key(node)).collect();
        for node in &missing {
            commands.push(Command::AssignRole { role, node: *node });
        }
        // The new owner serves before the old one stops.
        // Where nobody can take over, who has it keeps it.
        let replaced = !wanted.is_empty()
            && missing.is_empty()
            && wanted.iter().all(|new| serves(*new, role, state, view));
        for node in owners.keys().filter(|node| !wanted.contains(node)) {
            let gone = view.is_gone(*node, rules(role).grace_ms) || !state.nodes.contains_key(node);
            if gone || replaced {
                commands.push(Command::ReleaseRole { role, node: *node });
            }
        }
    }
    commands
}

/// Whether an owner has seen that it is one, and does what that takes.
fn serves(node: NodeId, role: Role, state: &State, view: &View) -> bool {
    let epoch = state.roles.get(&role).and_then(|record| record.owners.get(&node));
    epoch.is_some_and(|epoch| view.applied(node) >= epoch.0) && view.serves(node, role)
}

/// Instances whose app is no more.
fn orphans(state: &State) -> Vec<Command> {
    let orphaned = |record: &&InstanceRecord| !state.apps.contains_key(&record.app);
    let ids: Vec<InstanceId> =
        state.instances.values().filter(orphaned).map(|record| record.id).collect();
    ids.into_iter().map(|id| Command::RemoveInstance { id }).collect()
}
