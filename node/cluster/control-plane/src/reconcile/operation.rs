//! Runs operations.
//!
//! Whoever leads the control group runs them. Nothing about a running operation
//! lives outside the state: [`advance`] looks at the record and at what is
//! observed and says the next [`StepUpdate`], which applies only if the step
//! still is where it was seen. A runner that dies between any two steps, or two
//! runners at once, therefore carry out every step once.

mod partial_restore;
mod progress;
mod split;
mod upgrade;

use rung_api::StepState;
use rung_proto::{Code, Failure};

use crate::decisions::databases::recovery;
use crate::decisions::{rollout, runs, volumes};
use crate::plans::split_into;
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::queries::volumes::is_moving;
use crate::queries::{databases, restore};
use crate::state::State;
use crate::state::command::Command;
use crate::state::operation::{OperationRecord, StepUpdate, Work};
use progress::{progress, reached};

/// How long a shard that may have rows blocks other operations on its database. It is then retained.
const DROP_TIMEOUT_MS: u64 = 1_800_000;

/// The next update of a running operation, or nothing while it waits.
pub fn advance(operation: &OperationRecord, state: &State, view: &View) -> Option<StepUpdate> {
    next_update(operation, state, view).map(|update| partial_restore::adjust(operation, update))
}

fn next_update(operation: &OperationRecord, state: &State, view: &View) -> Option<StepUpdate> {
    if operation.state.is_finished() {
        return None;
    }
    let (index, step) = operation.current_step()?;
    let update = |to: StepState, note: String| StepUpdate {
        undoing: operation.undoing,
        step: index,
        from: step.state,
        to,
        note,
        reached: reached(step, state, view),
        commands: Vec::new(),
        failure: None,
    };
    if let Work::Apply(commands) = &step.work {
        let may_have_rows = !operation.undoing || operation.has_moved_rows();
        if let Some(why) = databases::rows_that_would_go(commands, state, view)
            && may_have_rows
        {
            let waited = view.now_ms.saturating_sub(step.started_ms);
            if step.state == StepState::Running && waited > DROP_TIMEOUT_MS {
                let failure = Failure::new(Code::Precondition, "the shard was not removed")
                    .because(&why)
                    .next("resolve what `ctl doctor` reports, then run `ctl shard merge`");
                return Some(StepUpdate {
                    failure: Some(failure),
                    ..update(StepState::Failed, why)
                });
            }
            return (step.note != why).then(|| update(StepState::Running, why));
        }
        match databases::node_removal::check_step(operation, step, state, view) {
            Progress::Reached => {}
            Progress::Waiting(why) => {
                return (step.note != why).then(|| update(StepState::Running, why));
            }
            Progress::Failed(failure) => {
                let failed = update(StepState::Failed, failure.what.clone());
                return Some(StepUpdate { failure: Some(failure), ..failed });
            }
        }
        let commands = commands.clone();
        return Some(StepUpdate { commands, ..update(StepState::Done, String::new()) });
    }
    if step.state == StepState::Waiting {
        let mut start = update(StepState::Running, String::new());
        if let Work::Split { database, shards } = &step.work {
            if split::last_operation(database, state).is_some_and(|it| !it.state.is_finished()) {
                return None;
            }
            match split_into(database, *shards, state, view) {
                Ok(new) => start.commands.extend(new.map(Box::new).map(Command::StartOperation)),
                Err(failure) => start.failure = Some(failure),
            }
        }
        return Some(start);
    }
    let waited = view.now_ms.saturating_sub(step.started_ms.max(step.reached_ms));
    let wait_or_warn = |databases::MissingVotes { summary, is_pending }| {
        if is_pending && waited < step.budget_ms {
            return (summary != step.note).then(|| update(StepState::Running, summary));
        }
        let note = format!(
            "warning: {summary}, so it may not survive the loss of a node; see `ctl doctor`"
        );
        Some(update(StepState::Done, note))
    };
    let progress = match &step.work {
        Work::ChooseSurvivor { database, shard, generation } => {
            match recovery::choose(database, *shard, *generation, state, view) {
                Ok((note, command)) => {
                    let commands = vec![command];
                    return Some(StepUpdate { commands, ..update(StepState::Done, note) });
                }
                Err(progress) => progress,
            }
        }
        Work::Restore(job) => match restore::outcome(operation.id, &job.task, state, view) {
            Ok(note) => match volumes::commit_restore(&job.task, state, view) {
                Ok(command) => {
                    let commands = Vec::from_iter(command);
                    return Some(StepUpdate { commands, ..update(StepState::Done, note) });
                }
                Err(failure) => Progress::Failed(failure),
            },
            Err(progress) => progress,
        },
        Work::RestoreComplete { missing } => partial_restore::result(operation, missing),
        Work::Upgrade(task) => upgrade::progress(operation, step, task, state, view),
        Work::DatabaseUpgrade(work) => {
            databases::postgres::upgrade::progress(operation, work, state, view)
        }
        Work::ReplicasVote { stores } => match databases::missing_votes(stores, state, view) {
            None => Progress::Reached,
            Some(missing) => return wait_or_warn(missing),
        },
        Work::Watch(watch) => {
            let converged = Work::Converged {
                app: watch.app.clone(),
                dc: watch.dc.clone().unwrap_or_default(),
            };
            rollout::progress(watch, step, || progress(&converged, false, state, view), view)
        }
        Work::Probation(work) => match rollout::probation::outcome(operation, work, state, view) {
            Ok((note, reached)) => {
                return Some(StepUpdate { reached, ..update(StepState::Done, note) });
            }
            // Web processes that fail must not wait for an old worker's last job.
            Err(waiting @ Progress::Waiting(_)) => {
                let converged = Work::Converged { app: work.app.clone(), dc: String::new() };
                match progress(&converged, false, state, view) {
                    failed @ Progress::Failed(_) => failed,
                    _ => waiting,
                }
            }
            Err(progress) => progress,
        },
        Work::Split { database, shards } => split::progress(operation.id, database, *shards, state),
        Work::SlotsPlaced { database }
            if operation.kind == "shard-split" && !operation.has_moved_rows() =>
        {
            match databases::new_shards_ready(database, operation.undoing, state, view) {
                Ok(progress) => progress,
                Err(missing) => return wait_or_warn(missing),
            }
        }
        Work::Run { .. } => runs::progress(step.run, state, view),
        work => progress(work, operation.undoing, state, view),
    };
    match progress {
        // A verdict ends a watch, so this is its timeout.
        Progress::Reached if matches!(step.work, Work::Watch(_)) => {
            Some(update(StepState::Done, rollout::UNWATCHED.to_owned()))
        }
        Progress::Reached => {
            let note = match &step.work {
                Work::Converged { app, .. } => rollout::page::warning(operation, app, state, view),
                _ => operation.upgrade_job().and_then(|(id, _)| id.note(view)),
            };
            Some(update(StepState::Done, note.unwrap_or_default()))
        }
        Progress::Failed(mut failure) => {
            failure.next += rollout::page::failure_advice(operation);
            let note = failure.what.clone();
            Some(StepUpdate { failure: Some(failure), ..update(StepState::Failed, note) })
        }
        Progress::Waiting(note) => {
            let got_further = reached(step, state, view) > step.reached;
            if !got_further && waited > step.budget_ms && !is_moving(&step.work, state, view) {
                let failure = match step.work {
                    Work::Upgrade(_) => upgrade::explain_timeout(step, &note, state),
                    _ => {
                        Failure::new(Code::AppFailed, format!("the step {:?} timed out", step.name))
                            .because(format!("after {} s: {note}", waited / 1000))
                            .next("see `ctl status` and `ctl events`")
                    }
                };
                return Some(StepUpdate {
                    failure: Some(failure),
                    ..update(StepState::Failed, note)
                });
            }
            (got_further || note != step.note).then(|| update(StepState::Running, note))
        }
    }
}

#[cfg(test)]
mod tests;
