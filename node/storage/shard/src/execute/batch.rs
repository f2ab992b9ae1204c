//! Autocommit writes: many in one transaction of SQLite, a savepoint each.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use rung_sql::{Executor, Footprint};
use rusqlite::ErrorCode;

use crate::error::ShardError;
use crate::error::panicked;
use crate::execute::claim::MAX_REPEATED_WORK;
use crate::execute::desk::Waiting;
use crate::execute::job::{Boxed, Job, JobKind, Verdict, Written};
use crate::execute::writer::Writer;
use crate::turn::{Length, Stopped};

const SAVEPOINT: &str = "SAVEPOINT rung_member";
const RELEASE: &str = "RELEASE rung_member";
const ROLLBACK_TO: &str = "ROLLBACK TO rung_member";

/// A write that was executed in the batch.
struct Done {
    job: Job,
    result: Result<Boxed, ShardError>,
    kept: bool,
}

/// What became of one write.
enum Member {
    Done(Done),
    /// It was answered: nobody learns anything by that.
    Answered,
    /// The whole transaction was rolled back with it.
    RolledBack,
    /// The batch must not go on.
    Evicted(Job),
}

impl Writer {
    /// Executes a write here, if it is short; if not, it waits for the writer's thread.
    pub fn write_here(
        mut self: Box<Self>,
        job: Job,
        mut length: impl FnMut(&mut Executor) -> Length,
        epoch: u64,
    ) {
        let executor = &mut self.connected().executor;
        let length = catch_unwind(AssertUnwindSafe(|| length(executor))).unwrap_or(Length::Long);
        if length == Length::Short {
            if let Some(job) = job.take() {
                self.batch_of(job, true, epoch);
            }
            self.hand_on();
        } else {
            let core = self.core.clone();
            self.rest();
            core.submit(job);
        }
    }

    /// Executes a write and those that wait behind it, and commits what they changed.
    pub fn batch(&mut self, first: Job, epoch: u64) {
        let alone = first.apart;
        self.batch_of(first, alone, epoch);
    }

    /// Executes a write, and those that wait behind it if it is not `alone`.
    pub fn batch_of(&mut self, first: Job, alone: bool, epoch: u64) {
        let core = self.core.clone();
        let limits = &core.config.limits;
        let began = Instant::now();
        let mut again = vec![first];
        let mut done: Vec<Done> = Vec::new();
        if let Err(error) = self.begin() {
            return self.fail_all(again, done, &error);
        }
        loop {
            let full = done.len() >= limits.batch_jobs || began.elapsed() >= limits.batch_time;
            let job = match again.pop() {
                Some(job) => job,
                None if full || alone => break,
                None => match core.next_write(epoch) {
                    Some(job) => job,
                    None => break,
                },
            };
            match self.member(job) {
                Member::Done(one) => done.push(one),
                Member::Answered => {}
                Member::Evicted(job) => {
                    again.push(job);
                    self.abandon(again, done, epoch);
                    return;
                }
                Member::RolledBack => {
                    // The others begin anew: they have not been answered.
                    again.extend(done.drain(..).rev().map(|one| one.job));
                    if let Err(error) = self.begin() {
                        return self.fail_all(again, done, &error);
                    }
                }
            }
        }
        self.end_batch(done, epoch);
    }

    fn end_batch(&mut self, done: Vec<Done>, epoch: u64) {
        if done.iter().any(|one| one.kept) {
            self.commit(epoch, waiting(done));
        } else {
            self.roll_back();
            self.core.answer_when_confirmed(waiting(done));
        }
    }

    fn control(&mut self, text: &str) -> rusqlite::Result<()> {
        let connection = self.connected().executor.connection();
        connection.prepare_cached(text)?.execute([]).map(drop)
    }

    fn member(&mut self, job: Job) -> Member {
        let Some(mut job) = still_wanted(job) else { return Member::Answered };
        if let Err(error) = self.control(SAVEPOINT) {
            job.refuse(sqlite_error(&error));
            return Member::Answered;
        }
        let core = self.core.clone();
        let JobKind::Write(work, _) = &mut job.kind else {
            unreachable!("only writes join a batch")
        };
        core.meter.begin(None, Some(job.until), job.cancel.clone());
        let executor = &mut self.connected().executor;
        executor.reset_locks();
        let began = Instant::now();
        let traced = catch_unwind(AssertUnwindSafe(|| executor.tracing_locks(false, work)));
        let can_wait = began.elapsed() <= MAX_REPEATED_WORK;
        let stopped = core.meter.end();
        let executor = &self.connected().executor;
        if executor.connection().is_autocommit() {
            return self.rolled_back(job, traced.ok().map(|(verdict, _)| verdict), stopped);
        }
        let (result, kept, footprint) = match (traced, stopped) {
            (_, Some(Stopped::Evicted)) => return Member::Evicted(job),
            (_, Some(stopped)) => (Err(stopped.error()), false, Footprint::default()),
            (Err(_), _) => (Err(panicked()), false, Footprint::default()),
            (Ok((Verdict::Undo(result), footprint)), _) => (Ok(result), false, footprint),
            (Ok((Verdict::Keep(result), footprint)), None) => match executor.deferred_violation() {
                Some(violation) => {
                    (Err(ShardError::Refused(Box::new(violation))), false, footprint)
                }
                None => (Ok(result), true, footprint),
            },
        };
        self.end_member(Done { job, result, kept }, footprint, can_wait)
    }

    /// Keeps a write, or rolls it back if it has failed or must wait for a lock.
    fn end_member(&mut self, done: Done, mut footprint: Footprint, can_wait: bool) -> Member {
        let Done { job, result, kept } = done;
        let claims = &self.core.claims;
        for lock in &mut footprint.locks {
            *lock = lock.at_commit().unwrap_or(*lock);
        }
        match &job.claim {
            Some(claim) if claim.is_autocommit => footprint.drop_probes(),
            // A draft has all its other locks.
            Some(claim) if kept => footprint.locks = claims.deferred(claim.number),
            _ => {}
        }
        let number = job.claim.as_ref().map(|claim| claim.number);
        let can_wait = can_wait && !footprint.is_escalated;
        let waits = !claims.admit(number, &footprint.locks, kept, can_wait);
        let keeps = kept && !waits;
        let ended = if keeps { Ok(()) } else { self.control(ROLLBACK_TO) };
        if let Err(error) = ended.and_then(|()| self.control(RELEASE)) {
            job.refuse(sqlite_error(&error));
            // It is unknown what the savepoint holds, so the transaction ends.
            self.roll_back();
            return Member::RolledBack;
        }
        if waits {
            job.comes_again(footprint);
            return Member::Answered;
        }
        Member::Done(Done { job, result, kept })
    }

    /// A statement has ended the transaction of all.
    fn rolled_back(
        &mut self,
        mut job: Job,
        verdict: Option<Verdict<Boxed>>,
        stopped: Option<Stopped>,
    ) -> Member {
        if stopped == Some(Stopped::Evicted) {
            return Member::Evicted(job);
        }
        if let Some(stopped) = stopped {
            job.refuse(stopped.error());
        } else if !job.apart {
            // What it saw may have been of those who begin anew.
            job.apart = true;
            self.core.desk().apart.push(job);
        } else {
            let result = match verdict {
                Some(Verdict::Undo(result)) => Ok(result),
                Some(Verdict::Keep(_)) => Err(ShardError::Failed(
                    "a statement rolled back the transaction that it was part of".to_owned(),
                )),
                None => Err(panicked()),
            };
            self.core.answer_when_confirmed(waiting(vec![Done { job, result, kept: false }]));
        }
        Member::RolledBack
    }

    /// The writer must leave the file: those who have not been answered begin anew if
    /// this copy stays the primary.
    fn abandon(&mut self, mut jobs: Vec<Job>, done: Vec<Done>, epoch: u64) {
        self.roll_back();
        jobs.extend(done.into_iter().map(|one| one.job));
        if self.core.desk().may_go_on(epoch) {
            self.core.desk().apart.extend(jobs);
        } else {
            let refusal = self.core.desk().refusal().unwrap_or(ShardError::Lost);
            jobs.into_iter().for_each(|job| job.refuse(refusal.clone()));
        }
    }

    fn fail_all(&mut self, jobs: Vec<Job>, done: Vec<Done>, error: &rusqlite::Error) {
        tracing::warn!(%error, "a batch of writes failed");
        self.roll_back();
        let told = sqlite_error(error);
        let jobs = jobs.into_iter().chain(done.into_iter().map(|one| one.job));
        jobs.for_each(|job| job.refuse(told.clone()));
    }
}

/// Answers a write that is not wanted any more.
fn still_wanted(job: Job) -> Option<Job> {
    if job.cancel.is_canceled() {
        job.refuse(ShardError::Canceled);
        None
    } else if Instant::now() >= job.until {
        job.refuse(crate::execute::job::WAITED);
        None
    } else {
        Some(job)
    }
}

fn waiting(done: Vec<Done>) -> Vec<Waiting> {
    let one = |Done { job, result, kept }: Done| {
        let JobKind::Write(_, reply) = job.kind else { unreachable!("only writes join a batch") };
        job.stage.settles();
        // Whoever asked may have gone.
        let answer = Box::new(move |settled: Result<_, ShardError>| {
            let _ = reply.send(settled.and_then(|token| Ok(Written::Done(result?, token))));
        });
        Waiting { kept, answer }
    };
    done.into_iter().map(one).collect()
}

pub(crate) fn sqlite_error(error: &rusqlite::Error) -> ShardError {
    match error.sqlite_error_code() {
        Some(ErrorCode::DiskFull) => ShardError::DiskFull,
        _ => ShardError::Failed(error.to_string()),
    }
}
