//! The homes of public roles.
//!
//! Registrars and external DNS records name the addresses of `dns`, `lb` and `cdn` nodes. The homes
//! of such a role are the nodes that would have it if none had failed or were drained. Any other
//! owner is a stand-in, which releases the role once the home serves again.

use std::collections::BTreeSet;

use rung_proto::{NodeId, Role};

use super::{choose, pool};
use crate::queries::view::View;
use crate::state::command::{Command, PlacementCommand};
use crate::state::rules::rules;
use crate::state::{NodeRecord, Pin, State};

/// The recorded homes, except those from which an operator has removed the role.
pub(super) fn valid(role: Role, state: &State) -> impl Iterator<Item = &NodeRecord> {
    let homes = state.roles.get(&role).into_iter().flat_map(|record| &record.homes);
    let homes = homes.filter_map(|node| state.nodes.get(node));
    homes.filter(move |node| node.pins.get(&role) != Some(&Pin::Exclude))
}

/// The command that updates a role's homes, if they are outdated. `owners` are the wanted owners.
pub(crate) fn change(
    role: Role,
    owners: &BTreeSet<NodeId>,
    state: &State,
    view: &View,
) -> Option<Command> {
    let recorded = &state.roles.get(&role)?.homes;
    if !rules(role).faces_clients || recorded == owners {
        return None;
    }
    // An operation on the role passes through intermediate assignments, and may be rolled back.
    let subject = format!("role/{role}");
    let mut running = state.operations.values().filter(|it| !it.state.is_finished());
    if running.any(|it| it.subjects.contains(&subject)) {
        return None;
    }
    let pool = pool(role, valid(role, state), state, view);
    let homes: BTreeSet<NodeId> = choose(role, &pool, state, view);
    (!pool.is_empty() && homes != *recorded)
        .then_some(Command::Placement(PlacementCommand::SetHomes { role, homes }))
}
