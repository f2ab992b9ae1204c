//! The command of imports.

use rung_proto::{Code, Failure};

use super::Attempt;
use crate::state::DatabaseRecord;
use crate::state::import::ImportRecord;

impl Attempt<'_> {
    /// The caller stores `database`.
    pub(super) fn set_import(
        &mut self,
        database: &mut DatabaseRecord,
        new: &ImportRecord,
    ) -> Result<(), Failure> {
        let (name, old) = (&database.name, database.postgres.import.take().unwrap_or_default());
        let (state, subject) = (&self.machine.state, format!("database/{name}"));
        let mut running = state.operations.values().filter(|it| !it.state.is_finished());
        let is_start = old.step == 0 || new.options != old.options;
        let is_busy =
            running.any(|it| it.subjects.contains(&subject)) || database.groups() != new.groups;
        if !new.may_replace(&old) || is_start && is_busy {
            return Err(Failure::new(
                Code::OperationRunning,
                format!("another change of {name} intervened"),
            )
            .next(format!("see `ctl op ls` and `ctl db import {name} --status`, then try again")));
        }
        // Every operator can read events, and the reason of a failure may quote rows.
        if is_start || new.phase != old.phase || new.problem != old.problem {
            let mut message = format!("the import of {name} is {}", new.phase);
            message.extend(new.problem.iter().map(|it| format!(", but {}", it.what)));
            self.event("database-import", message, None, None);
        }
        database.postgres.import = Some(Box::new(new.clone()));
        Ok(())
    }
}
