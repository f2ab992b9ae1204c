//! The statements that a transaction has executed, and their replay.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_sql::{Executor, Footprint, Lock, SqlError, Tape};

use crate::core::Core;
use crate::error::ShardError;
use crate::execute::claim::Claim;
use crate::execute::draft::{Part, Trial};
use crate::turn::Turn;

/// What an execution has recorded.
pub(crate) struct Done {
    pub tape: Tape,
    pub took: Duration,
    pub has_changed: bool,
    pub footprint: Footprint,
}

impl Done {
    /// Runs a statement, which returns its result and its tape.
    pub fn of<R>(
        executor: &mut Executor,
        part: Option<Part>,
        work: impl FnOnce(&mut Executor) -> (R, Tape),
    ) -> (R, Self) {
        let (began, changes) = (Instant::now(), executor.connection().total_changes());
        let ((result, tape), footprint) =
            executor.tracing_locks(part == Some(Part::WideWrite), work);
        let has_changed = executor.connection().total_changes() != changes;
        (result, Self { tape, took: began.elapsed(), has_changed, footprint })
    }
}

struct Step {
    key: u64,
    part: Part,
    tape: Tape,
    outcome: Result<u64, Box<SqlError>>,
    /// It changed nothing, so a replay skips it unless the transaction's locks were overridden.
    is_exempt: bool,
    footprint: Footprint,
    /// Never locked: it makes what holds a transaction `Sync`.
    again: Mutex<Box<Again>>,
}

type Again = dyn FnMut(&mut Executor) -> Result<u64, Box<SqlError>> + Send;

/// A hand-over waits while any of these exist.
pub(crate) struct Steps {
    core: Arc<Core>,
    steps: Vec<Step>,
    /// How long a replay takes.
    pub spent: Duration,
    pub claim: Arc<Claim>,
}

impl Drop for Steps {
    fn drop(&mut self) {
        self.core.under_way.rests(self.claim.number);
        self.core.drafts.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Steps {
    pub fn new(claim: Arc<Claim>) -> Self {
        claim.core.drafts.fetch_add(1, Ordering::SeqCst);
        Self { core: Arc::clone(&claim.core), steps: Vec::new(), spent: Duration::ZERO, claim }
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// Records a statement. `is_current` specifies whether it saw all commits before its start.
    pub fn add<R: 'static>(
        &mut self,
        trial: &Trial<R>,
        is_current: bool,
        (result, done): (&R, Done),
        mut work: impl FnMut(&mut Executor, &Turn) -> R + Send + 'static,
    ) {
        let Trial::Kept { key, outcome: outcome_of, part } = *trial else { return };
        let Done { tape, took, has_changed, footprint } = done;
        let outcome = outcome_of(result);
        if let (Part::RollbackTo(number), Ok(_)) = (part, &outcome)
            && let Some(at) = self.steps.iter().rposition(|it| it.part == Part::Savepoint(number))
        {
            self.steps.truncate(at + 1);
            return self.free_other_locks(&[]);
        }
        let is_exempt = is_current
            && matches!(part, Part::CommittedRead | Part::RowWrite | Part::WideWrite)
            && (!has_changed || footprint.is_skipped || outcome.is_err());
        if !is_exempt {
            self.spent += took;
        }
        let again = move |executor: &mut Executor| outcome_of(&work(executor, &Turn::new(true)));
        let again: Mutex<Box<Again>> = Mutex::new(Box::new(again));
        self.steps.push(Step { key, part, tape, outcome, is_exempt, footprint, again });
    }

    /// Frees the locks that neither the steps nor the `current` statement need. A statement that has
    /// waited may need fewer than at first, for example because its row is gone.
    pub fn free_other_locks(&self, current: &[Lock]) {
        let locks = self.steps.iter().flat_map(|step| &step.footprint.locks).chain(current);
        self.core.claims.retain(self.claim.number, &Vec::from_iter(locks.copied()));
    }

    /// Replays the statements on the writer or on a new snapshot. Each must have the same result,
    /// and write the same rows, because only those are locked.
    ///
    /// # Errors
    /// [`ShardError::Changed`], or the error that a statement has only now.
    pub fn again(&mut self, executor: &mut Executor) -> Result<(), ShardError> {
        let repeats_all = self.core.claims.is_overridden(self.claim.number);
        for step in self.steps.iter_mut().filter(|step| repeats_all || !step.is_exempt) {
            let again =
                |executor: &mut Executor| executor.playing(&step.tape, step.again.get_mut());
            let (outcome, footprint) = executor.tracing_locks(step.part == Part::WideWrite, again);
            let is_same = outcome == step.outcome
                && (step.footprint.is_escalated || footprint.digest == step.footprint.digest);
            if !is_same && !self.core.config.skips_validation() {
                self.core.counts.conflicts.fetch_add(1, Ordering::Relaxed);
                self.core.contention().add(step.key, Instant::now());
                // The client would attribute an error about the data to its current statement.
                let is_other =
                    |error: &SqlError| !matches!(&error.state.0[..2], "21" | "22" | "23");
                let error = outcome.err().filter(|error| step.outcome.is_ok() && is_other(error));
                return Err(error.map_or(ShardError::Changed, ShardError::Refused));
            }
        }
        Ok(())
    }
}
