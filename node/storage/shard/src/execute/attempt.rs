//! One execution of a statement by the transaction that holds the writer.

use std::sync::Arc;
use std::time::Duration;

use rung_sql::{Executor, Footprint, Tape};

use crate::error::ShardError;
use crate::execute::batch::sqlite_error;
use crate::execute::claim::{Claim, MAX_REPEATED_WORK};
use crate::execute::draft::Part;
use crate::execute::draft::rehearsal::Rehearsal;
use crate::execute::steps::Done;

pub(crate) struct Attempt<R> {
    pub claim: Arc<Claim>,
    /// Set if the statement becomes a step.
    pub part: Option<Part>,
    /// How long a replay of the earlier statements takes, if one is possible.
    pub replay_time: Option<Duration>,
    pub has_waited: bool,
    pub rehearsal: Option<Rehearsal<R>>,
}

pub(crate) enum Attempted<R> {
    /// It has its locks. Without a recording, it cannot be replayed.
    Done(R, Option<Done>),
    /// The transaction must release the writer, and wait for these locks.
    Blocked(Footprint),
    Failed(ShardError),
}

impl<R> Attempt<R> {
    /// Also returns whether the result may leave before the preceding commits are settled.
    pub fn run(
        &mut self,
        executor: &mut Executor,
        mut work: impl FnMut(&mut Executor) -> R,
    ) -> (Attempted<R>, bool) {
        let (claims, number) = (&self.claim.core.claims, self.claim.number);
        claims.set_writer(number);
        let recorded = match self.rehearsal.take().map(|it| it.perform(executor, &mut work)) {
            Some(Ok(performed)) => Some(performed),
            Some(Err(error)) => {
                // The statement's effect is unknown. If this fails too, so does the commit.
                let _ = executor.connection().execute_batch("ROLLBACK");
                return (Attempted::Failed(sqlite_error(&error)), false);
            }
            None => self.part.map(|part| {
                let (result, done) = Done::of(executor, Some(part), |it| it.recording(&mut work));
                (result, done, false)
            }),
        };
        // A statement that refuses to be recorded has failed without an effect.
        let recorded = recorded.filter(|(_, done, _)| !done.tape.is_refused());
        let is_recorded = recorded.as_ref().is_some_and(|(_, done, _)| !done.tape.is_full());
        let (result, mut done, may_leave) = recorded.unwrap_or_else(|| {
            let (result, done) = Done::of(executor, None, |it| (work(it), Tape::default()));
            (result, done, false)
        });
        if self.has_waited {
            done.footprint.drop_probes();
        }
        let can_wait = !done.footprint.is_escalated
            && self.replay_time.is_some_and(|time| time + done.took <= MAX_REPEATED_WORK);
        match claims.take_on_writer(number, &done.footprint.locks, can_wait) {
            true => (Attempted::Done(result, is_recorded.then_some(done)), may_leave),
            false => (Attempted::Blocked(done.footprint), true),
        }
    }
}
