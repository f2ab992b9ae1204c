//! Confirms the groups of staged stores, and aborts abandoned attempts.

use rung_api::soft::CopyKind;
use rung_proto::Role;

use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::rules::rules;
use crate::state::staging::{StagingCommand, replaced_by};
use crate::state::{DatabaseRecord, ShardRecord, State};

/// Only the node with the restored files can create a staged group, so no other is ever assigned.
pub(super) fn founding(number: u32, shard: &ShardRecord, view: &View) -> Option<DatabaseCommand> {
    let node = shard.founder?;
    let is_primary = view.copy(node, shard.group)?.kind == CopyKind::Primary;
    is_primary.then_some(DatabaseCommand::Founded { shard: number, node })
}

/// Aborts the attempts whose process or operation has ended.
pub(super) fn abandoned(state: &State, view: &View) -> Vec<Command> {
    let abort = |store: &DatabaseRecord| {
        let staging = store.staging.clone()?;
        let node = state.nodes.get(&staging.node);
        let is_gone = node.is_none_or(|node| node.incarnation > staging.incarnation)
            || view.is_gone(staging.node, rules(Role::Db).grace_ms);
        let has_ended = staging.operation.is_some_and(|id| !state.is_running(id));
        let database = replaced_by(&store.name)?.to_owned();
        (has_ended || is_gone && !staging.is_complete).then_some(Command::Database {
            database,
            change: DatabaseCommand::Staging(StagingCommand::Abort(staging)),
        })
    };
    state.databases.values().filter_map(abort).collect()
}

#[cfg(test)]
mod tests;
