//! Commands that start operations and move them on.

use rung_api::{OperationState, StepState};
use rung_proto::{Code, Failure, OperationId};

use super::{Attempt, refuse, retention};
use crate::state::command::{Answer, Command, Outcome};
use crate::state::idempotency::{Decision, DecisionRecord, IdempotencyKey, KeyStatus};
use crate::state::operation::{NewOperation, OperationRecord, StepUpdate, Work};
use crate::state::{MAX_FINISHED_OPERATIONS, Update};

impl Attempt<'_> {
    pub(super) fn decide(
        &mut self,
        key: IdempotencyKey,
        decision: &Decision,
        depth: usize,
    ) -> Outcome {
        match self.machine.state.key_status(key) {
            KeyStatus::Undecided => {}
            KeyStatus::Decided(_) => {
                return refuse(Code::AlreadyExists, "another request used this idempotency key");
            }
            KeyStatus::Expired => {
                return Err(Failure::new(Code::Precondition, "the idempotency key has expired")
                    .next("this request changed nothing; run the command again"));
            }
        }
        let (answer, decision) = match decision {
            Decision::Start(new) => {
                let id = self.start_operation(new, depth)?;
                (Answer::Operation(id), Decision::Start(id))
            }
            Decision::Nothing => (Answer::Done, Decision::Nothing),
            Decision::Refuse(failure) => (Answer::Done, Decision::Refuse(failure.clone())),
        };
        self.put(Update::Decision(DecisionRecord { key, index: self.index, decision }));
        Ok(answer)
    }

    pub(super) fn start_operation(
        &mut self,
        new: &NewOperation,
        depth: usize,
    ) -> Result<OperationId, Failure> {
        let busy = self.machine.state.operations.values().find(|running| {
            !running.state.is_finished()
                && running.subjects.iter().any(|subject| new.subjects.contains(subject))
        });
        if let Some(busy) = busy {
            return Err(rung_api::markers::blocked_by(busy.id, &busy.summary));
        }
        for command in &new.initial {
            self.command(command, depth + 1)?;
        }
        let id = OperationId(self.next_id());
        let mut record = OperationRecord {
            id,
            kind: new.kind.clone(),
            summary: new.summary.clone(),
            result: new.result.clone(),
            subjects: new.subjects.clone(),
            state: OperationState::Running,
            steps: new.steps.clone().into(),
            compensation: new.compensation.clone().into(),
            undoing: false,
            requested_by: self.proposal.by.clone(),
            created_ms: self.proposal.at_ms,
            finished_ms: None,
            failure: None,
        };
        self.finish_if_over(&mut record);
        let summary = record.summary.clone();
        self.put(Update::Operation(id, Some(Box::new(record))));
        self.event("operation-started", format!("operation {id}: {summary}"), None, None);
        self.trim_operations();
        Ok(id)
    }

    /// Forgets the oldest finished operations.
    pub(super) fn trim_operations(&mut self) {
        let state = &self.machine.state;
        let finished = state.operations.values().rev().filter(|it| it.state.is_finished());
        let finished = finished.map(|it| (it.id, retention::app_of(it, state)));
        let expired = retention::expired(finished, MAX_FINISHED_OPERATIONS, state);
        for id in expired.into_iter().rev() {
            self.put(Update::Operation(id, None));
        }
    }

    pub(super) fn advance(
        &mut self,
        id: OperationId,
        update: &StepUpdate,
        depth: usize,
    ) -> Result<(), Failure> {
        let Some(mut record) = self.machine.state.operations.get(&id).cloned() else {
            return refuse(Code::NotFound, format!("there is no operation {id}"));
        };
        let now = self.proposal.at_ms;
        let expected = record.current_step().map(|(index, step)| (index, step.state));
        let seen = (update.step, update.from);
        if record.state.is_finished() || record.undoing != update.undoing || expected != Some(seen)
        {
            return refuse(Code::IndexChanged, format!("operation {id} has already advanced"));
        }
        let mut failure = update.failure.clone();
        if let Err(refused) = self.all_or_none(&update.commands, depth) {
            failure = Some(refused);
        }
        let steps = if record.undoing { &mut record.compensation } else { &mut record.steps };
        let Some(step) = steps.get_mut(update.step) else {
            return refuse(Code::Internal, "the operation has no such step");
        };
        if step.state == StepState::Waiting {
            step.started_ms = now;
            // In the entry that starts the step, so that it has exactly one run.
            if let Work::Run { app, release, kind } = &step.work {
                match self.create_run(app, *release, kind, Some(id)) {
                    Ok(run) => step.run = Some(run),
                    Err(refused) => failure = Some(refused),
                }
            }
        }
        if update.reached > step.reached {
            (step.reached, step.reached_ms) = (update.reached, now);
        }
        step.note.clone_from(&update.note);
        step.state = if failure.is_some() { StepState::Failed } else { update.to };
        if let Some(failure) = failure {
            self.fail(&mut record, failure);
        }
        self.finish_if_over(&mut record);
        self.put(Update::Operation(id, Some(Box::new(record))));
        Ok(())
    }

    /// Does nothing to an operation that has finished or is rolling back.
    pub(super) fn cancel_operation(&mut self, id: OperationId) {
        let record = self.machine.state.operations.get(&id).filter(|record| !record.undoing);
        let Some(mut record) = record.cloned() else { return };
        let Some((index, _)) = record.current_step() else { return };
        let step = &mut record.steps[index];
        (step.state, step.note) = (StepState::Failed, "canceled".to_owned());
        let failure = Failure::new(Code::Precondition, format!("operation {id} was canceled"))
            .because(format!("by {}", self.proposal.by));
        self.fail(&mut record, failure);
        self.finish_if_over(&mut record);
        self.put(Update::Operation(id, Some(Box::new(record))));
    }

    /// Runs a step's commands; a refusal undoes those before it but not the
    /// entry, which goes on to record the failure.
    pub(super) fn all_or_none(
        &mut self,
        commands: &[Command],
        depth: usize,
    ) -> Result<(), Failure> {
        let before = self.machine.clone();
        let updates = self.updates.len();
        for command in commands {
            if let Err(refused) = self.command(command, depth + 1) {
                *self.machine = before;
                self.updates.truncate(updates);
                return Err(refused);
            }
        }
        Ok(())
    }

    pub(super) fn fail(&mut self, record: &mut OperationRecord, failure: Failure) {
        if record.undoing {
            // What else can be undone is; both reasons are left to read.
            let first = record.failure.take().map_or_else(String::new, |f| f.to_string());
            record.failure = Some(failure.because(format!("while rolling back after: {first}")));
            record.skip_shard_removal();
            return;
        }
        for step in record.steps.iter_mut() {
            if step.state == StepState::Waiting {
                step.state = StepState::Skipped;
            }
        }
        self.cancel_runs(|run| run.operation == Some(record.id));
        record.failure = Some(failure);
        let is_final =
            record.skips_rollback() || record.has_restored_app() || record.has_switched_database();
        record.undoing = !record.compensation.is_empty() && !is_final;
        self.keep_started_images(record);
    }

    pub(super) fn finish_if_over(&mut self, record: &mut OperationRecord) {
        if record.state.is_finished() || record.current_step().is_some() {
            return;
        }
        let undone =
            record.undoing && record.compensation.iter().all(|step| step.state == StepState::Done);
        record.state = match (&record.failure, undone) {
            (None, _) => OperationState::Done,
            (Some(_), true) => OperationState::RolledBack,
            (Some(_), false) => OperationState::Failed,
        };
        record.finished_ms = Some(self.proposal.at_ms);
        let word = match record.state {
            OperationState::Done => "done",
            OperationState::RolledBack => "rolled back",
            OperationState::Failed | OperationState::Running => "failed",
        };
        let message = format!("operation {} {word}: {}", record.id, record.summary);
        self.event("operation-finished", message, None, None);
    }
}
