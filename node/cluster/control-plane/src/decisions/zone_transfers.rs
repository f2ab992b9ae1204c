//! Chooses the nodes whose addresses zone transfers omit.

use std::collections::BTreeSet;

use rung_proto::{NodeId, Role};

use crate::queries::view::View;
use crate::state::State;
use crate::state::command::{Command, SecondaryCommand};

/// The command that brings [`crate::state::ZoneTransfers::omitted`] up to date, if one is needed.
pub(crate) fn omission_change(state: &State, view: &View) -> Option<Command> {
    if state.transfers.secondaries.is_empty() {
        return None;
    }
    // A node that a new leader has not heard of yet stays as it is.
    let is_down = |node: &NodeId| {
        view.is_gone(*node, 0) || (state.transfers.omitted.contains(node) && !view.is_up(*node))
    };
    let owners =
        [Role::Lb, Role::Cdn].into_iter().flat_map(|role| state.role(role).owners.into_keys());
    let nodes: BTreeSet<NodeId> = owners.filter(is_down).collect();
    (nodes != state.transfers.omitted)
        .then_some(Command::Secondary(SecondaryCommand::Omit { nodes }))
}
