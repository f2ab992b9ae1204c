//! The part of a plan that concerns the registrars and DNS providers of the cluster's domains.

use rung_proto::{Epoch, Role};

use super::{Planned, STEP_MS};
use crate::apply::name_servers::assigned;
use crate::decisions::placement;
use crate::queries::roles::is_public;
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::Command;
use crate::state::name_servers::{self, Glue, RegistrarChange};
use crate::state::operation::{NewOperation, StepRecord, Work};

/// Plans `ctl dns confirm`.
pub(super) fn confirm(state: &State) -> Planned {
    let changes = name_servers::unconfirmed(state);
    (!changes.is_empty()).then(|| NewOperation {
        kind: "dns-confirm".to_owned(),
        summary: format!("confirm the changes at the registrar: {}", list(&changes)),
        result: String::from("the changes at the registrar are confirmed"),
        subjects: vec!["name-servers".to_owned()],
        initial: vec![Command::ConfirmNameServers],
        steps: Vec::new(),
        compensation: Vec::new(),
    })
}

/// Appends a step that states the changes at the registrar, if the operation causes any.
pub(super) fn add_reminder(
    mut operation: NewOperation,
    state: &State,
    view: &View,
) -> NewOperation {
    let later = operation.steps.iter().flat_map(|step| match &step.work {
        Work::Apply(commands) => commands.as_slice(),
        _ => &[],
    });
    let commands: Vec<&Command> =
        operation.initial.iter().chain(later).filter(|it| affects_placement(it)).collect();
    if commands.is_empty() || !name_servers::has_domains(state) {
        return operation;
    }
    let changes =
        name_servers::difference(&predict(&[], state, view), &predict(&commands, state, view));
    if !changes.is_empty() {
        let message = format!("at the registrar of each delegated domain, {}", list(&changes));
        operation.steps.push(reminder("registrar", message));
    }
    operation
}

/// Appends a step for each node whose public addresses the operation closes by a drain.
pub(super) fn name_closed_addresses(mut operation: NewOperation, state: &State) -> NewOperation {
    for command in &operation.initial {
        let Command::SetDraining { node, on: true } = command else { continue };
        let Some(node) = state.nodes.get(node).filter(|it| is_public(it.id, state)) else {
            continue;
        };
        let addresses: Vec<String> = node.advertised().iter().map(ToString::to_string).collect();
        let message = format!(
            "{} stops serving on {}; check for DNS records that point there",
            node.name,
            addresses.join(" and ")
        );
        operation.steps.push(reminder("public-address", message));
    }
    operation
}

fn reminder(kind: &str, message: String) -> StepRecord {
    let name = format!("reminder: {message}");
    let note = Command::Note { kind: kind.to_owned(), message, node: None, app: None };
    StepRecord::new(name, Work::Apply(vec![note]), STEP_MS)
}

fn list(changes: &[RegistrarChange]) -> String {
    changes.iter().map(RegistrarChange::to_string).collect::<Vec<_>>().join("; ")
}

fn affects_placement(command: &Command) -> bool {
    matches!(
        command,
        Command::SetPin { role: Role::Dns, .. }
            | Command::SetRoleWant { role: Role::Dns, .. }
            | Command::SetDraining { .. }
    )
}

/// The name servers after these commands, once the leader has placed the role.
fn predict(commands: &[&Command], state: &State, view: &View) -> Glue {
    let mut state = state.clone();
    for command in commands {
        // A move lifts its exclusion only after the role has left the node.
        if matches!(command, Command::SetPin { pin: None, .. }) {
            place(&mut state, view);
        }
        match command {
            Command::SetRoleWant { role, want } => {
                state.roles.entry(*role).or_default().want = *want;
            }
            Command::SetPin { node, role, pin } => {
                let Some(record) = state.nodes.get_mut(node) else { continue };
                record.pins.remove(role);
                record.pins.extend(pin.map(|pin| (*role, pin)));
            }
            Command::SetDraining { node, on } => {
                let Some(record) = state.nodes.get_mut(node) else { continue };
                record.draining = *on;
            }
            _ => {}
        }
    }
    place(&mut state, view);
    name_servers::glue(&state)
}

fn place(state: &mut State, view: &View) {
    let wanted = placement::role_owners(Role::Dns, state, view);
    if !wanted.is_empty() {
        let owners = wanted.into_iter().map(|node| (node, Epoch(0))).collect();
        state.roles.entry(Role::Dns).or_default().owners = owners;
    }
    state.name_servers = assigned(state);
}
