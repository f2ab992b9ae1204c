//! Answers a transaction that holds the writer before the preceding commits are settled.
//!
//! The writer sees those commits, so its results must normally wait for a quorum, and all other
//! writers wait too. A result that the settled state also produces reveals nothing about them.

use std::sync::Arc;
use std::time::Instant;

use rung_sql::{Executor, SqlError, Tape};

use super::{Part, Snapshot, Trial, Tried, execute, with_sandbox};
use crate::cancel::Cancel;
use crate::core::Core;
use crate::execute::steps::{Done, Steps};
use crate::turn::Turn;

/// A statement that has run on the settled state, after the transaction's earlier statements.
pub(crate) struct Rehearsal<R> {
    part: Part,
    outcome: fn(&R) -> Result<u64, Box<SqlError>>,
    settled: R,
    expected: u64,
    tape: Tape,
}

impl<R> Rehearsal<R> {
    /// `None` if the wait is short, or the statement is slow or fails on the settled state.
    pub fn new(
        core: &Arc<Core>,
        steps: &mut Steps,
        trial: &Trial<R>,
        (until, cancel): (Instant, &Cancel),
        work: &mut impl FnMut(&mut Executor, &Turn) -> R,
    ) -> Option<Self> {
        let Trial::Kept { outcome, part, .. } = *trial else { return None };
        let limits = &core.config.limits;
        let is_long_wait = {
            let desk = core.desk();
            !desk.is_settled() && desk.in_flight.round() >= limits.distant
        };
        if !is_long_wait || steps.spent > limits.inline {
            return None;
        }
        let (snapshot, ..) = Snapshot::begin(core)?;
        if snapshot.replay(steps, until, cancel) != Ok(true) {
            return None;
        }
        let run = |sandbox: &mut _| execute(sandbox, Some(limits.inline), until, cancel, work);
        let Ok(Tried::Done(result, done)) = with_sandbox(&snapshot.holder, run) else {
            return None;
        };
        Some(Self {
            part,
            outcome,
            expected: outcome(&result).ok()?,
            settled: result,
            tape: done.tape,
        })
    }

    /// Runs the statement on the writer, with the rehearsal's random and sequence values. Only this
    /// execution takes effect. If it has the same outcome, this returns the rehearsal's result, which
    /// may leave early, and true.
    ///
    /// # Errors
    /// SQLite failed to manage a savepoint.
    pub fn perform(
        self,
        executor: &mut Executor,
        mut work: impl FnMut(&mut Executor) -> R,
    ) -> rusqlite::Result<(R, Done, bool)> {
        let Self { part, outcome, settled, expected, tape } = self;
        let has_values = !tape.is_empty();
        if has_values {
            executor.connection().execute_batch("SAVEPOINT rung_rehearsal")?;
            let (result, done) =
                Done::of(executor, Some(part), |it| (it.playing(&tape, &mut work), tape));
            if executor.connection().is_autocommit() {
                // SQLite has rolled the transaction back.
                return Ok((result, done, false));
            }
            if outcome(&result) == Ok(expected) {
                executor.connection().execute_batch("RELEASE rung_rehearsal")?;
                return Ok((settled, done, true));
            }
            // On another path, the statement may have used a recorded value for another purpose.
            executor
                .connection()
                .execute_batch("ROLLBACK TO rung_rehearsal; RELEASE rung_rehearsal")?;
        }
        let (result, done) = Done::of(executor, Some(part), |it| it.recording(work));
        let is_same = !has_values && outcome(&result) == Ok(expected);
        Ok((if is_same { settled } else { result }, done, is_same))
    }
}
