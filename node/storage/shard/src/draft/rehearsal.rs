//! Answers a transaction that holds the writer before the preceding commits are settled.
//!
//! The writer sees those commits, so its results must normally wait for a quorum, and all other
//! writers wait too. A result that the settled state also produces reveals nothing about them.

use std::sync::Arc;
use std::time::Instant;

use rung_sql::{Executor, SqlError, Tape};

use super::{Done, Draft, Snapshot, Trial, Tried};
use crate::batch::sqlite_error;
use crate::cancel::Cancel;
use crate::core::Core;
use crate::error::ShardError;
use crate::steps::Steps;
use crate::turn::{Length, Turn};

type OutcomeOf<R> = fn(&R) -> Result<u64, Box<SqlError>>;

/// A statement that has run on the settled state, after the transaction's earlier statements.
pub(crate) struct Rehearsal<R> {
    draft: Draft,
    trial: Trial<R>,
    outcome: OutcomeOf<R>,
    result: R,
    done: Done,
}

/// What the writer made of a rehearsed statement.
pub(crate) enum Performed<R> {
    /// The same outcome. The steps now include the statement.
    Same(R, Steps),
    /// Another outcome, which depends on commits that may not be settled.
    Different(R),
}

impl<R: 'static> Rehearsal<R> {
    /// `None` if the wait is short, or the statement is slow or fails on the settled state.
    pub fn new(
        core: &Arc<Core>,
        mut steps: Steps,
        trial: Trial<R>,
        (until, cancel): (Instant, &Cancel),
        work: &mut impl FnMut(&mut Executor, &Turn) -> R,
    ) -> Option<Self> {
        let Trial::Kept { outcome, .. } = trial else { return None };
        let limits = &core.config.limits;
        let is_long_wait = {
            let desk = core.desk();
            !desk.is_settled() && desk.in_flight.round() >= limits.distant
        };
        if !is_long_wait || steps.spent > limits.inline {
            return None;
        }
        let begun = Snapshot::begin(core)?;
        if begun.0.replay(&mut steps, until, cancel) != Ok(true) {
            return None;
        }
        let mut draft = Draft::on(begun, steps);
        let tried = draft.run(until, cancel, &mut |_| Length::Interruptible, work);
        // A checkpoint would wait for the snapshot.
        draft.snapshot.end();
        let Ok(Tried::Done(result, done)) = tried else { return None };
        outcome(&result).is_ok().then_some(Self { draft, trial, outcome, result, done })
    }

    /// Runs the statement on the writer. Only this execution takes effect.
    ///
    /// # Errors
    /// SQLite failed to manage a savepoint.
    pub fn perform(
        self,
        executor: &mut Executor,
        mut work: impl FnMut(&mut Executor, &Turn) -> R + Send + 'static,
    ) -> Result<Performed<R>, ShardError> {
        let Self { mut draft, trial, outcome, result, done } = self;
        let is_same = |other: &R| outcome(other) == outcome(&result);
        let run = |executor: &mut Executor| work(executor, &Turn::new(true));
        let actual = with_tape(executor, &done.tape, is_same, run);
        let actual = actual.map_err(|error| sqlite_error(&error))?;
        if let Some(different) = actual {
            return Ok(Performed::Different(different));
        }
        draft.note(trial, false, (&result, done), work);
        Ok(Performed::Same(result, draft.steps))
    }
}

/// Runs with the rehearsal's random and sequence values. Returns the result if it differs.
fn with_tape<R>(
    executor: &mut Executor,
    tape: &Tape,
    is_same: impl Fn(&R) -> bool,
    mut run: impl FnMut(&mut Executor) -> R,
) -> rusqlite::Result<Option<R>> {
    if tape.is_empty() {
        return Ok(Some(run(executor)).filter(|result| !is_same(result)));
    }
    executor.connection().execute_batch("SAVEPOINT rung_rehearsal")?;
    let result = executor.playing(tape, &mut run);
    if executor.connection().is_autocommit() {
        // SQLite has rolled the transaction back.
        return Ok(Some(result));
    }
    if is_same(&result) {
        return executor.connection().execute_batch("RELEASE rung_rehearsal").map(|()| None);
    }
    // On another path, the statement may have used a recorded value for another purpose.
    executor.connection().execute_batch("ROLLBACK TO rung_rehearsal; RELEASE rung_rehearsal")?;
    Ok(Some(run(executor)))
}
