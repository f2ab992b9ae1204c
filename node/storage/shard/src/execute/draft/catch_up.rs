//! Runs a draft's statement on a snapshot that is new enough for it, and takes its locks.

use std::time::{Duration, Instant};

use rung_sql::{Executor, Footprint};
use tokio::time::timeout_at;

use super::{Draft, Part, Snapshot, Trial, Tried};
use crate::cancel::Cancel;
use crate::error::ShardError;
use crate::execute::claim::{self, LOCK_WAIT};
use crate::execute::claims::Visibility;
use crate::turn::{Length, Turn};

/// For so long it is waited for the log to settle what a snapshot lacks.
const SETTLING: Duration = Duration::from_secs(1);

impl Draft {
    /// Executes a statement. Also returns whether it saw all commits before its start.
    ///
    /// # Errors
    /// See [`ShardError::ends_transaction`].
    pub async fn place<R>(
        &mut self,
        trial: &Trial<R>,
        until: Instant,
        cancel: &Cancel,
        length: &mut impl FnMut(&mut Executor) -> Length,
        work: &mut impl FnMut(&mut Executor, &Turn) -> R,
    ) -> Result<(Tried<R>, bool), ShardError> {
        let start = self.core.gate.position().sequence;
        let (mut has_locked, mut has_probed) = (false, false);
        self.is_ahead |= trial.part() == Some(Part::CommittedRead) && self.should_move(start);
        loop {
            if self.is_ahead && !self.move_on(until, cancel).await? {
                return Ok((Tried::Writer, false));
            }
            let is_current = self.position.sequence >= start;
            let mut tried = self.run(until, cancel, length, work)?;
            let Tried::Done(result, done) = &mut tried else { return Ok((tried, is_current)) };
            let footprint = &mut done.footprint;
            // An older snapshot will do for a write whose locks show that its rows are unchanged.
            if let Trial::Kept { part: Part::RowWrite, outcome, .. } = trial
                && !is_current
                && (footprint.digest == 0 || outcome(result).is_err())
                && self.should_move(start)
            {
                self.is_ahead = true;
                continue;
            }
            if std::mem::replace(&mut has_locked, true) {
                self.steps.free_other_locks(&footprint.locks);
            }
            if has_probed {
                footprint.drop_probes();
            }
            has_probed |= footprint.locks.iter().any(|it| it.is_probe());
            if !self.lock(footprint, until, cancel).await? {
                return Ok((Tried::Writer, false));
            }
            if !self.is_ahead {
                return Ok((tried, is_current));
            }
        }
    }

    /// During a hand-over there is no new snapshot, so the statement is validated at commit.
    fn should_move(&self, sequence: u64) -> bool {
        self.position.sequence < sequence && self.core.desk().paused.is_none()
    }

    /// Takes a statement's locks, and sets `is_ahead` if it must run again on a newer snapshot.
    /// Returns false if no such snapshot is available in time.
    async fn lock(
        &mut self,
        footprint: &Footprint,
        until: Instant,
        cancel: &Cancel,
    ) -> Result<bool, ShardError> {
        if footprint.locks.is_empty() || self.core.config.ignores_claims() {
            return Ok(true);
        }
        let before_waiting = || {
            // A checkpoint would wait for the snapshot.
            self.snapshot.end();
            self.is_ahead = true;
        };
        self.steps.claim.acquire(footprint, (until, cancel), before_waiting).await?;
        if let Some(end) = self.core.claims.end_of_batch(&footprint.locks) {
            self.is_ahead = true;
            claim::wait(end, until, cancel).await?.then_some(()).ok_or(LOCK_WAIT)?;
        }
        let visibility = self.core.claims.visibility(&footprint.locks, self.position.sequence);
        self.is_ahead |= visibility != Visibility::Current;
        match visibility {
            Visibility::ChangedAt(sequence) => self.settles(sequence, until, cancel).await,
            Visibility::Current | Visibility::Unknown => Ok(true),
        }
    }

    /// Does what was done in a draft on a newer snapshot. Says whether there can be one.
    async fn move_on(&mut self, until: Instant, cancel: &Cancel) -> Result<bool, ShardError> {
        if self.steps.spent > self.core.config.limits.inline {
            return Ok(false);
        }
        self.snapshot.end();
        let begun = Snapshot::begin_after_checkpoint(&self.core, until).await;
        let Some((snapshot, epoch, position)) = begun else { return Ok(false) };
        if epoch != self.epoch {
            return Err(ShardError::Lost);
        }
        if !snapshot.replay(&mut self.steps, until, cancel)? {
            return Ok(false);
        }
        (self.snapshot, self.position, self.is_ahead) = (snapshot, position, false);
        Ok(true)
    }

    /// Waits until everything up to this sequence is settled. Says whether it was in time.
    async fn settles(
        &self,
        sequence: u64,
        until: Instant,
        cancel: &Cancel,
    ) -> Result<bool, ShardError> {
        self.core.draft_rests(self.steps.claim.number);
        let until = until.min(Instant::now() + SETTLING);
        let mut settled = self.core.settled.subscribe();
        let settles = settled.wait_for(|settled| settled.sequence >= sequence);
        tokio::select! {
            biased;
            settled = timeout_at(until.into(), settles) => Ok(matches!(settled, Ok(Ok(_)))),
            () = cancel.canceled() => Err(ShardError::Canceled),
        }
    }
}
