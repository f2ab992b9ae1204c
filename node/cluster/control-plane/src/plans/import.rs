//! The operations that must wait for an import.

use rung_proto::Failure;

use crate::state::State;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::operation::{NewOperation, Work};

/// Refuses to replace a copy, and to remove one whose source has not been cleaned up.
pub(super) fn refuse_conflicts(operation: &NewOperation, state: &State) -> Result<(), Failure> {
    let later = operation.steps.iter().flat_map(|step| match &step.work {
        Work::Apply(commands) => commands.as_slice(),
        _ => &[],
    });
    for command in operation.initial.iter().chain(later) {
        let Command::Database { database, change } = command else { continue };
        let Some(database) = state.databases.get(database) else { continue };
        let Some(import) = &database.postgres.import else { continue };
        let conflicts = match change {
            DatabaseCommand::Remove | DatabaseCommand::Replace { .. } => import.password.is_some(),
            DatabaseCommand::Upgrade(_) | DatabaseCommand::Citus(_) => {
                import.is_active() || !import.is_writable()
            }
            _ => false,
        };
        if conflicts {
            return Err(database.unfinished_import());
        }
    }
    Ok(())
}
