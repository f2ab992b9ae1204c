//! The import of an outside database. The primary's node does the work, and records each phase here.

use rung_api::import::{ImportOptions, ImportPhase};
use rung_proto::{Code, Failure, GroupId};
use serde::{Deserialize, Serialize};

use crate::state::DatabaseRecord;
use crate::state::sealed::Sealed;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImportRecord {
    pub options: ImportOptions,
    /// The source's password, until Rung needs the source no more.
    pub password: Option<Sealed>,
    /// The replication groups at the start. A recovery replaces them, and may lose rows.
    pub groups: Vec<GroupId>,
    /// Counts the changes of the record, except those of `problem`.
    pub step: u64,
    /// When this step began.
    pub since_ms: u64,
    pub phase: ImportPhase,
    /// Whether the copy admits writers once the import is canceled.
    pub open: bool,
    /// Whether the source may have the slot or the publication.
    pub has_slot: bool,
    /// The SQL that lifts the fence. It is recorded before the source is fenced.
    pub undo: Option<String>,
    /// The position in the source's WAL at the switch. The copy may lack any later write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switch_position: Option<u64>,
    pub problem: Option<Failure>,
    pub failure: Option<Failure>,
    pub warnings: Vec<String>,
}

impl ImportRecord {
    /// The first cluster format with `switch_position`, and with foreign keys that an import splits.
    pub const SWITCH_FORMAT: u32 = 22;

    pub fn is_writable(&self) -> bool {
        self.phase == ImportPhase::Finished || self.phase == ImportPhase::Canceled && self.open
    }

    pub fn is_active(&self) -> bool {
        self.password.is_some()
            || !matches!(self.phase, ImportPhase::Finished | ImportPhase::Canceled)
    }

    /// Of two proposals for one step, such as the switch and a cancel, only the first succeeds.
    pub(crate) fn may_replace(&self, old: &Self) -> bool {
        self.step == old.step + 1 || *self == Self { problem: self.problem.clone(), ..old.clone() }
    }
}

impl DatabaseRecord {
    /// Whether an import admits only read-only logins.
    pub fn is_importing(&self) -> bool {
        self.postgres.import.as_ref().is_some_and(|import| !import.is_writable())
    }

    /// # Errors
    /// When the database is the copy of an unfinished import.
    pub fn refuse_if_importing(&self) -> Result<(), Failure> {
        if self.is_importing() { Err(self.unfinished_import()) } else { Ok(()) }
    }

    pub fn unfinished_import(&self) -> Failure {
        let name = &self.name;
        Failure::new(Code::Precondition, format!("{name} has an unfinished import"))
            .next(format!("see `ctl db import {name} --status`, and finish or cancel it"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_and_a_cancel_exclude_each_other() {
        let at = |step, phase| ImportRecord { step, phase, ..ImportRecord::default() };
        let fencing = at(4, ImportPhase::Fencing);
        let (switch, cancel) = (at(5, ImportPhase::Opening), at(5, ImportPhase::Canceling));
        for (first, second) in [(&switch, &cancel), (&cancel, &switch)] {
            assert!(first.may_replace(&fencing) && first.may_replace(first));
            assert!(!second.may_replace(first) && !fencing.may_replace(first));
        }
    }
}
