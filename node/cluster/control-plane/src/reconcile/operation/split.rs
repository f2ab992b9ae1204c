//! [`Work::Split`](crate::state::operation::Work::Split). As an operation of its own, a split locks
//! its database only while it runs, and is rolled back only by its own failure.

use rung_proto::{Code, Failure, OperationId};

use crate::queries::progress::Progress;
use crate::state::State;
use crate::state::operation::OperationRecord;

/// The newest operation on a database. No older one can be running.
pub(super) fn last_operation<'a>(database: &str, state: &'a State) -> Option<&'a OperationRecord> {
    let subject = format!("database/{database}");
    state.operations.values().rev().find(|it| it.subjects.contains(&subject))
}

pub(super) fn progress(
    parent: OperationId,
    database: &str,
    shards: u32,
    state: &State,
) -> Progress {
    let split = last_operation(database, state).filter(|it| it.id > parent);
    if let Some(split) = split.filter(|it| it.kind == "shard-split") {
        if let Some((_, step)) = split.current_step() {
            let note = if step.note.is_empty() { &step.name } else { &step.note };
            return Progress::Waiting(note.clone());
        }
        if let Some(failure) = &split.failure {
            return Progress::Failed(failure.clone());
        }
    }
    if state.databases.get(database).is_some_and(|it| it.shards.len() >= shards as usize) {
        return Progress::Reached;
    }
    let failure = Failure::new(Code::Precondition, format!("{database} changed during its split"));
    Progress::Failed(failure.next("see `ctl op ls`, then run `ctl grow` again"))
}
