//! When the cluster raises its format, and which nodes delay that.

use rung_proto::format::FORMAT;

use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::{NodeRecord, State};

/// What keeps the cluster from speaking a newer format, a node each: `n2 runs 0.1.0`.
///
/// A node that is down counts as well. It may come back as an older version, which
/// would not notice what it does not understand.
pub fn waited_for(state: &State, view: &View) -> Vec<String> {
    if state.format >= FORMAT {
        return Vec::new();
    }
    let waits = |node: &NodeRecord| {
        let why = match view.soft.get(&node.id) {
            _ if !view.is_up(node.id) => "is down".to_owned(),
            None => "has not reported its version yet".to_owned(),
            Some(told) if told.upgrade.holds_format => {
                "holds the format; delete its file hold-format to finalize the upgrade".to_owned()
            }
            Some(told) if told.format < FORMAT => format!("runs {}", node.version),
            Some(_) => return None,
        };
        Some(format!("{} {why}", node.name))
    };
    state.nodes.values().filter_map(waits).collect()
}

/// Raises the format when everybody understands a newer one.
pub(crate) fn change(state: &State, view: &View) -> Option<Command> {
    let told = |node: &NodeRecord| {
        let told = view.soft.get(&node.id).filter(|_| view.is_up(node.id));
        told.map_or(0, |told| told.format)
    };
    let format = state.nodes.values().map(told).min()?.min(FORMAT);
    let may_raise = format > state.format && !crate::queries::upgrade::holds_format(state, view);
    may_raise.then_some(Command::SetFormat { format })
}
