//! Restores from a damaged backup, which bring back what is intact and fail only at their end.
//!
//! The step of a store that lacks some objects is `Failed`, and that of a store that cannot be
//! restored at all is `Skipped`. Neither ends the operation. An app that lacks a whole store is
//! created but stays stopped, so that it never runs on empty data.

use rung_api::StepState;
use rung_proto::{Code, Failure};

use crate::queries::progress::Progress;
use crate::queries::restore::is_damage;
use crate::state::command::{BackupCommand, Command};
use crate::state::operation::{OperationRecord, StepRecord, StepUpdate, Work};
use crate::state::restore::{RestoreTask, final_step, restored_app};

fn task(step: &StepRecord) -> Option<&RestoreTask> {
    let Work::Restore(job) = &step.work else { return None };
    Some(&job.task)
}

fn store_steps(operation: &OperationRecord) -> impl Iterator<Item = &StepRecord> {
    operation.steps.iter().filter(|step| matches!(task(step), Some(RestoreTask::Store(_))))
}

/// The name of the app, if it must stay stopped.
fn stopped_app(operation: &OperationRecord) -> Option<&str> {
    let app = operation.steps.iter().find_map(|step| restored_app(&step.work))?;
    store_steps(operation).any(|step| step.state == StepState::Skipped).then_some(&app.name)
}

/// Whether the operation creates an app that has another store worth restoring.
fn may_skip_store(operation: &OperationRecord) -> bool {
    let steps = || operation.steps.iter();
    !steps().any(|step| matches!(task(step), Some(RestoreTask::Verify(_))))
        && steps().any(|step| restored_app(&step.work).is_some())
        && store_steps(operation).filter(|step| step.state != StepState::Skipped).count() > 1
}

/// Changes the update of a step so that a restore continues past damage.
pub(crate) fn adjust(operation: &OperationRecord, mut update: StepUpdate) -> StepUpdate {
    if operation.undoing || final_step(operation).is_none() {
        return update;
    }
    let step = &operation.steps[update.step];
    if let (Some(task), Some(failure)) = (task(step), &update.failure) {
        let to = match task {
            // Replacing data has required `--accept-data-loss`.
            RestoreTask::Verify(_) if failure.code == Code::DataLoss => StepState::Done,
            RestoreTask::Store(_) if failure.code == Code::DataLoss => StepState::Failed,
            RestoreTask::Store(_) if is_damage(failure) && may_skip_store(operation) => {
                StepState::Skipped
            }
            _ => return update,
        };
        let note = failure.clone().next("").to_string();
        return StepUpdate { to, note, failure: None, ..update };
    }
    let Some(app) = stopped_app(operation) else { return update };
    match &step.work {
        work if restored_app(work).is_some() => {
            update.commands.push(Command::Backup(BackupCommand::StopApp { app: app.to_owned() }));
            update.note = "it stays stopped".to_owned();
        }
        Work::Apply(_) | Work::Run { .. } | Work::RestoreComplete { .. } => {}
        // The other steps wait for its processes.
        _ if operation.has_restored_app() => update.to = StepState::Skipped,
        _ => {}
    }
    update
}

/// The outcome of [`Work::RestoreComplete`].
pub(crate) fn result(operation: &OperationRecord, missing: &[String]) -> Progress {
    let incomplete = store_steps(operation).filter(|step| step.state != StepState::Done);
    let mut problems = missing.to_vec();
    problems.extend(incomplete.map(|step| format!("{}: {}", step.name, step.note)));
    if problems.is_empty() {
        return Progress::Reached;
    }
    let mut next = "everything else was restored; an earlier --at may be complete".to_owned();
    next.extend(stopped_app(operation).map(|app| {
        format!("; {app} has an empty store, and stays stopped until `ctl backup resume {app}`")
    }));
    let failure = Failure::new(Code::DataLoss, "the restore is incomplete");
    Progress::Failed(failure.because(problems.join("; ")).next(next))
}
