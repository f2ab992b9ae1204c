//! Stops a planned move of a PostgreSQL primary that would empty its unlogged tables.

use rung_api::Change;
use rung_proto::{Code, Failure, Role};

use super::{find_node, roles};
use crate::queries::databases::postgres::{UNLOGGED_FORMAT, immovable_tables};
use crate::queries::view::View;
use crate::state::operation::{Effect, NewOperation};
use crate::state::{DatabaseRecord, NodeRecord, State, StoreKind};

/// Records the operator's consent in the operation, because a primary declines to move without it.
pub(super) fn check(
    change: &Change,
    is_accepted: bool,
    operation: &mut NewOperation,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let is_accepted = match change {
        Change::Promote { consent, .. } | Change::RemoveNode { consent, .. } => consent.data_loss,
        _ => is_accepted,
    };
    let mut losses = Vec::new();
    for store in state.stores(StoreKind::Postgres).filter(|_| state.format >= UNLOGGED_FORMAT) {
        for (number, shard) in &store.shards {
            let primary = view.primary(shard.group).and_then(|(node, _)| state.nodes.get(&node));
            if !primary.is_some_and(|it| moves(change, (store, *number), it, state, view)) {
                continue;
            }
            if is_accepted && operation.steps.iter().all(|step| step.effect.is_none()) {
                operation.set_effect(Effect::MayEmptyUnloggedTables);
            }
            let tables = immovable_tables(shard.group, view);
            losses.extend(tables.map(|it| format!("{} in {}", it.names.join(", "), store.name)));
        }
    }
    if losses.is_empty() {
        return Ok(());
    }
    let tables = losses.join("; ");
    if is_accepted {
        operation.summary = format!("{}, emptying the unlogged tables {tables}", operation.summary);
        return Ok(());
    }
    let why = "they move with a primary only up to 64 MiB including indexes, without a cycle of \
               foreign keys, and if rewriting them has not failed before";
    let next = "truncate them, run `ALTER TABLE ... SET LOGGED`, or add `--accept-data-loss`";
    let what = format!("moving the primary would empty the unlogged tables {tables}");
    Err(Failure::new(Code::Precondition, what).because(why).next(next))
}

/// Whether a change takes a shard's primary off its node.
fn moves(
    change: &Change,
    (store, number): (&DatabaseRecord, u32),
    primary: &NodeRecord,
    state: &State,
    view: &View,
) -> bool {
    match change {
        Change::Promote { database, shard, .. } => {
            let promoted = super::databases::find_database(database.as_deref(), state);
            promoted.is_ok_and(|it| it.name == store.name) && *shard == number
        }
        Change::Drain { node }
        | Change::RemoveNode { node, .. }
        | Change::RemoveRole { node, role: Role::Db }
        | Change::Move { role: Role::Db, from: Some(node), .. } => *node == primary.name,
        Change::Move { role: Role::Db, node, from: None } => {
            let to = find_node(node, state).ok();
            let from = to.and_then(|to| roles::giver(Role::Db, to, state, view));
            from.is_some_and(|from| from.id == primary.id)
        }
        Change::DrainDc { dc } => *dc == primary.dc,
        Change::MoveHome { app, dc } => app == store.owner() && state.is_away(primary.id, Some(dc)),
        _ => false,
    }
}
