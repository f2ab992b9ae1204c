//! Interactive transactions, as their clients see them: one that has the writer has it to
//! its end, and its short statements are executed on the client's own thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_runtime::{Activity, ActivityGuard};
use rung_sql::Executor;
use tokio::sync::oneshot;

use crate::cancel::Cancel;
use crate::core::Core;
use crate::error::ShardError;
use crate::error::panicked;
use crate::execute::attempt::{Attempt, Attempted};
use crate::execute::claim::{Claim, MAX_REPEATED_WORK};
use crate::execute::confirm::latest_epoch;
use crate::execute::draft::rehearsal::Rehearsal;
use crate::execute::draft::{Draft, Trial, Tried};
use crate::execute::job::{self, Answer, Boxed, Once, Stage};
use crate::execute::steps::Steps;
use crate::execute::transaction::{Part, Step, until_settled};
use crate::execute::writer::Writer;
use crate::shard::Shard;
use crate::token::Token;
use crate::turn::{Length, Stopped, Turn};

/// A transaction with more statements cannot release the writer to wait for a lock.
const MAX_STEPS: usize = 1_000;

/// The end of a transaction that its client holds.
pub(crate) struct Handle {
    core: Arc<Core>,
    number: u64,
    /// All statements so far, as long as they can be replayed.
    steps: Option<Box<Steps>>,
    /// Why the transaction is over, once it is.
    ended: Arc<Mutex<Option<ShardError>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        let is_open = match self.core.desk().transaction.as_mut() {
            Some(slot) if slot.number == self.number => {
                slot.dropped = true;
                true
            }
            _ => false,
        };
        if is_open {
            self.core.bell.notify_all();
        }
    }
}

/// An open transaction of one client. Dropping it rolls it back.
///
/// One that [`Shard::begin`] has begun holds the shard's writer: everybody else who writes
/// waits for its end. It sees what was committed before it, be it on a quorum or not; but
/// no result of it leaves before what it saw is.
///
/// One that [`Shard::begin_draft`] has begun is a draft first: it sees a snapshot of what
/// is on a quorum, and what it has changed itself. It takes the writer when it is
/// committed, or does what cannot be done in a draft, and is over if something that it
/// was told would be different then.
pub struct WriteTransaction {
    shard: Shard,
    state: State,
    claim: Arc<Claim>,
    _activity: ActivityGuard,
}

/// Observes a transaction that has taken the writer. The shard may abort it while its client is idle.
pub struct WriterHold(Arc<Mutex<Option<ShardError>>>);

impl WriterHold {
    /// Whether the transaction still has the writer.
    pub fn lasts(&self) -> bool {
        self.0.lock().is_none()
    }
}

enum State {
    Draft(Box<Draft>),
    Held(Handle),
    /// It has released the writer to wait for a lock.
    Released(Box<Steps>),
    Over(ShardError),
}

impl Shard {
    /// The client work that a handover of this replica would interrupt. Transactions are
    /// included automatically.
    pub fn activity(&self) -> &Activity {
        &self.core().counts.activity
    }
}

impl WriteTransaction {
    fn new(shard: &Shard, state: State) -> Self {
        let activity = shard.activity().begin(shard.core().config.limits.hand_over_patience);
        let claim = match &state {
            State::Draft(draft) => Arc::clone(&draft.steps.claim),
            _ => Claim::new(shard.core(), false),
        };
        Self { shard: shard.clone(), state, claim, _activity: activity }
    }

    pub(crate) fn held(shard: &Shard, handle: Handle) -> Self {
        Self::new(shard, State::Held(handle))
    }

    pub(crate) fn draft(shard: &Shard, draft: Draft) -> Self {
        Self::new(shard, State::Draft(Box::new(draft)))
    }

    /// Records the statements, so that they can be rehearsed, and the transaction can release the
    /// writer to wait for a lock. A former draft does that anyway. Call this before the first one.
    #[must_use]
    pub fn with_rehearsals(mut self) -> Self {
        if let State::Held(handle) = &mut self.state {
            handle.steps = Some(Box::new(Steps::new(Arc::clone(&self.claim))));
        }
        self
    }

    /// `None` while the transaction is optimistic.
    pub fn writer_hold(&self) -> Option<WriterHold> {
        let State::Held(handle) = &self.state else { return None };
        Some(WriterHold(Arc::clone(&handle.ended)))
    }

    /// Executes a part of the transaction on the writer's thread. Savepoints are
    /// statements of the work. Each statement of it is atomic; what to do after an
    /// error is up to the caller.
    ///
    /// # Errors
    /// See [`ShardError::ends_transaction`].
    pub async fn run<R: Send + 'static>(
        &mut self,
        deadline: Duration,
        cancel: &Cancel,
        work: impl FnOnce(&mut Executor) -> R + Send + 'static,
    ) -> Result<R, ShardError> {
        let until = Instant::now() + deadline;
        let (_busy, claim) = (self.claim.enter()?, Arc::clone(&self.claim));
        let work = move |executor: &mut Executor| {
            claim.core.claims.set_writer(claim.number);
            let (result, footprint) = executor.tracing_locks(false, work);
            claim.core.claims.take_on_writer(claim.number, &footprint.locks, false);
            (result, false)
        };
        let handle = self.hold(until, cancel).await?;
        handle.steps = None;
        handle.run(until, cancel, work).await
    }

    /// Executes a part on the calling thread if `length` says that it is short, and as
    /// [`WriteTransaction::run`] if not. What only reads may be begun anew there, like
    /// a read; so whatever it gave out before must be dropped when it is called again.
    ///
    /// # Errors
    /// As [`WriteTransaction::run`].
    pub async fn run_short<R: Send + 'static>(
        &mut self,
        deadline: Duration,
        cancel: &Cancel,
        length: impl FnMut(&mut Executor) -> Length,
        work: impl FnMut(&mut Executor, &Turn) -> R + Send + 'static,
    ) -> Result<R, ShardError> {
        self.try_short(deadline, cancel, Trial::Never, length, work).await
    }

    /// As [`WriteTransaction::run_short`], without the writer if the transaction is a
    /// draft and can stay one.
    ///
    /// # Errors
    /// As [`WriteTransaction::run`]; [`ShardError::Changed`] and [`ShardError::Refused`]
    /// when it takes the writer and is not what it was any more.
    pub async fn try_short<R: Send + 'static>(
        &mut self,
        deadline: Duration,
        cancel: &Cancel,
        trial: Trial<R>,
        mut length: impl FnMut(&mut Executor) -> Length,
        mut work: impl FnMut(&mut Executor, &Turn) -> R + Send + 'static,
    ) -> Result<R, ShardError> {
        let until = Instant::now() + deadline;
        let _busy = self.claim.enter()?;
        if let State::Draft(draft) = &mut self.state
            && draft.takes(&trial)
        {
            let tried = draft.place(&trial, until, cancel, &mut length, &mut work).await;
            let (mut tried, is_current) = match tried {
                Ok(tried) => tried,
                Err(error) if !error.ends_transaction() => return Err(error),
                Err(error) => {
                    self.state = State::Over(error.clone());
                    return Err(error);
                }
            };
            if matches!(tried, Tried::Long) && draft.only_reads() {
                (tried, work) = draft.run_long(until, cancel, work).await?;
            }
            if let Tried::Done(result, done) = tried {
                draft.note(&trial, is_current, (&result, done), work);
                return Ok(result);
            }
        }
        self.run_on_writer((until, cancel), trial, length, work).await
    }

    /// If a row is locked, this releases the writer, waits, and replays the transaction.
    async fn run_on_writer<R: Send + 'static>(
        &mut self,
        (until, cancel): (Instant, &Cancel),
        trial: Trial<R>,
        mut length: impl FnMut(&mut Executor) -> Length,
        work: impl FnMut(&mut Executor, &Turn) -> R + Send + 'static,
    ) -> Result<R, ShardError> {
        let (work, mut has_waited) = (Arc::new(Mutex::new(work)), false);
        let mut work = move |executor: &mut Executor, turn: &Turn| work.lock()(executor, turn);
        loop {
            // A draft may also have taken locks for this statement.
            let is_repeated = !matches!(self.state, State::Held(_));
            let claim = Arc::clone(&self.claim);
            let handle = self.hold(until, cancel).await?;
            let mut steps = handle.steps.take().filter(|steps| steps.len() < MAX_STEPS);
            let rehearsal = steps.as_mut().and_then(|steps| {
                Rehearsal::new(&handle.core, steps, &trial, (until, cancel), &mut work)
            });
            let is_rehearsed = rehearsal.is_some();
            let length = |it: &mut Executor| if is_rehearsed { Length::Long } else { length(it) };
            let part = trial.part().filter(|_| steps.is_some());
            let replay_time = steps.as_ref().map(|steps| steps.spent);
            let (mut attempt, own) =
                (Attempt { claim, part, replay_time, has_waited, rehearsal }, work.clone());
            let run = move |executor: &mut Executor, turn: &Turn| {
                attempt.run(executor, |it| own(it, turn))
            };
            match handle.run_short(until, cancel, length, run).await? {
                Attempted::Done(result, done) => {
                    handle.steps =
                        steps.filter(|_| done.is_some() || matches!(trial, Trial::Forgotten));
                    if let (Some(steps), Some(done)) = (&mut handle.steps, done) {
                        steps.add(&trial, true, (&result, done), work);
                        if is_repeated {
                            steps.free_other_locks(&[]);
                        }
                    }
                    return Ok(result);
                }
                Attempted::Blocked(footprint) => {
                    steps.iter().for_each(|steps| steps.free_other_locks(&footprint.locks));
                    let released = steps.map_or(State::Over(ShardError::Changed), State::Released);
                    if let State::Held(handle) = std::mem::replace(&mut self.state, released) {
                        handle.rollback().await;
                    }
                    self.claim.acquire(&footprint, (until, cancel), || ()).await?;
                    has_waited = true;
                }
                Attempted::Failed(error) => return Err(error),
            }
        }
    }

    /// Takes the writer, if the transaction does not have it, and replays its steps there.
    async fn hold(&mut self, until: Instant, cancel: &Cancel) -> Result<&mut Handle, ShardError> {
        let held = match std::mem::replace(&mut self.state, State::Over(ShardError::Lost)) {
            State::Draft(draft) => self.take_writer(draft.into_steps()?, until, cancel).await,
            State::Released(steps) => self.take_writer(*steps, until, cancel).await,
            State::Held(handle) => Ok(handle),
            State::Over(error) => Err(error),
        };
        self.state = held.map_or_else(State::Over, State::Held);
        match &mut self.state {
            State::Held(handle) => Ok(handle),
            State::Over(error) => Err(error.clone()),
            State::Draft(_) | State::Released(_) => unreachable!("it has ended above"),
        }
    }

    async fn take_writer(
        &self,
        mut steps: Steps,
        until: Instant,
        cancel: &Cancel,
    ) -> Result<Handle, ShardError> {
        let mut handle = self.shard.take_writer(until, cancel).await?;
        if !steps.is_empty() {
            let work = move |executor: &mut Executor| {
                steps.claim.core.claims.set_writer(steps.claim.number);
                let replayed = steps.again(executor).map(|()| steps);
                let is_same = replayed.is_ok();
                (replayed, is_same)
            };
            steps = handle.run(until, cancel, work).await??;
        }
        handle.steps = Some(Box::new(steps));
        Ok(handle)
    }

    /// Makes it durable on a quorum, and returns its position.
    ///
    /// # Errors
    /// [`ShardError::OutcomeUnknown`] when no quorum has answered before the deadline.
    /// After all others it was rolled back.
    pub async fn commit(self, deadline: Duration) -> Result<Token, ShardError> {
        let until = Instant::now() + deadline;
        let (claims, number) = (&self.shard.core().claims, self.claim.number);
        let _busy = self.claim.enter()?;
        match self.state {
            State::Draft(draft) if !draft.only_reads() || claims.is_overridden(number) => {
                self.shard.commit_draft(draft.into_steps()?, until).await
            }
            State::Draft(draft) if draft.has_write => {
                match latest_epoch(self.shard.core(), self.shard.group(), deadline).await {
                    Some(latest) if latest <= draft.epoch => Ok(draft.position()),
                    _ => Err(ShardError::Lost),
                }
            }
            // It has seen one snapshot.
            State::Draft(draft) => Ok(draft.position()),
            State::Released(steps) => self.shard.commit_draft(*steps, until).await,
            State::Held(mut handle) => {
                let steps = handle.steps.take().filter(|steps| steps.spent <= MAX_REPEATED_WORK);
                let is_free =
                    claims.take_on_writer(number, &claims.deferred(number), steps.is_some());
                // Group commit would wait for the steps as for another transaction.
                let Some(steps) = steps.filter(|_| !is_free) else {
                    return handle.commit(until).await;
                };
                handle.rollback().await;
                self.shard.commit_draft(*steps, until).await
            }
            State::Over(error) => Err(error),
        }
    }

    /// Takes everything back.
    pub async fn rollback(self) {
        self.shard.core().claims.retain(self.claim.number, &[]);
        if let State::Held(handle) = self.state {
            handle.rollback().await;
        }
    }
}

impl Handle {
    pub fn new(core: Arc<Core>, number: u64, ended: Arc<Mutex<Option<ShardError>>>) -> Self {
        Self { core, number, steps: None, ended }
    }

    /// See [`WriteTransaction::run`]. The work also returns whether its result may leave before the
    /// preceding commits are settled.
    async fn run<R: Send + 'static>(
        &mut self,
        until: Instant,
        cancel: &Cancel,
        work: impl FnOnce(&mut Executor) -> (R, bool) + Send + 'static,
    ) -> Result<R, ShardError> {
        let (reply, answer) = oneshot::channel();
        let work: Once = Box::new(move |executor| Box::new(work(executor)));
        let may_leave =
            |result: &Boxed| matches!(result.downcast_ref::<(R, bool)>(), Some((_, true)));
        let part = Part { work, may_leave, until, cancel: cancel.clone(), reply };
        self.step(Step::Run(part))?;
        let result = self.wait(answer, until, cancel.clone()).await?;
        Ok(result.downcast::<(R, bool)>().expect("the result is of the work's own type").0)
    }

    /// See [`WriteTransaction::run_short`].
    async fn run_short<R: Send + 'static>(
        &mut self,
        until: Instant,
        cancel: &Cancel,
        length: impl FnMut(&mut Executor) -> Length,
        mut work: impl FnMut(&mut Executor, &Turn) -> (R, bool) + Send + 'static,
    ) -> Result<R, ShardError> {
        let Some(result) = self.run_here(until, cancel, length, &mut work)? else {
            let work = move |executor: &mut Executor| work(executor, &Turn::new(true));
            return self.run(until, cancel, work).await;
        };
        if !matches!(result, Ok((_, true)))
            && let Some(settled) = until_settled(&self.core)
        {
            self.wait(settled, until, cancel.clone()).await?;
        }
        result.map(|(result, _)| result)
    }

    async fn commit(self, until: Instant) -> Result<Token, ShardError> {
        let (reply, answer) = oneshot::channel();
        match self.take_short() {
            Some((mut writer, epoch)) => {
                writer.commit_transaction(epoch, reply);
                writer.end(ShardError::Lost);
            }
            None => self.step(Step::Commit(reply))?,
        }
        self.wait(answer, until, Cancel::new()).await
    }

    async fn rollback(self) {
        if let Some((writer, _)) = self.take_short() {
            writer.end(ShardError::Lost);
            return;
        }
        let (reply, answer) = oneshot::channel();
        if self.step(Step::Rollback(reply)).is_ok() {
            // Either way it is rolled back.
            let _ = answer.await;
        }
    }

    fn why_ended(&self) -> ShardError {
        self.ended.lock().clone().unwrap_or(ShardError::Lost)
    }

    /// Asks the writer's thread.
    fn step(&self, step: Step) -> Result<(), ShardError> {
        {
            let mut desk = self.core.desk();
            match desk.transaction.as_mut().filter(|slot| slot.number == self.number) {
                Some(slot) => slot.step = Some(step),
                None => {
                    drop(desk);
                    return Err(self.why_ended());
                }
            }
        }
        self.core.bell.notify_all();
        Ok(())
    }

    async fn wait<T>(
        &self,
        answer: oneshot::Receiver<Answer<T>>,
        until: Instant,
        cancel: Cancel,
    ) -> Answer<T> {
        let answer = job::wait(answer, Stage::running(), until, cancel).await;
        match answer {
            // The step was dropped with the transaction.
            Err(ShardError::Stopped(_)) if self.has_ended() => Err(self.why_ended()),
            answer => answer,
        }
    }

    fn has_ended(&self) -> bool {
        self.ended.lock().is_some()
    }

    /// The writer, to execute with it on this thread. If there is something to be
    /// decided about the transaction, that is left to the writer's thread.
    fn take(&self) -> Option<(Box<Writer>, u64)> {
        let mut desk = self.core.desk();
        let slot = desk.transaction.take_if(|slot| slot.number == self.number)?;
        let may = slot.step.is_none() && slot.statements > 0 && !slot.is_lost(&self.core, &desk);
        let slot = desk.transaction.insert(slot);
        if !may {
            return None;
        }
        slot.statements -= 1;
        Some((slot.writer.take()?, slot.epoch))
    }

    /// The writer, if what the transaction has changed is committed in a short time.
    fn take_short(&self) -> Option<(Box<Writer>, u64)> {
        let limit = self.core.config.limits.inline;
        let is_short = self.core.desk().transaction.as_ref().is_some_and(|it| it.spent <= limit);
        if is_short { self.take() } else { None }
    }

    /// What came of it on this thread; nothing if the writer's thread must do it.
    fn run_here<R>(
        &self,
        until: Instant,
        cancel: &Cancel,
        mut length: impl FnMut(&mut Executor) -> Length,
        work: &mut impl FnMut(&mut Executor, &Turn) -> R,
    ) -> Result<Option<Result<R, ShardError>>, ShardError> {
        let Some((mut writer, _)) = self.take() else { return Ok(None) };
        let began = Instant::now();
        let meter = self.core.meter.clone();
        let executor = &mut writer.connected().executor;
        let length = catch_unwind(AssertUnwindSafe(|| length(executor))).unwrap_or(Length::Long);
        let budget = match length {
            Length::Long => {
                writer.put_back(Duration::ZERO);
                return Ok(None);
            }
            Length::Interruptible => Some(self.core.config.limits.inline),
            Length::Short => None,
        };
        let turn = Turn::new(budget.is_none());
        meter.begin(budget, Some(until), cancel.clone());
        let result = catch_unwind(AssertUnwindSafe(|| work(executor, &turn)));
        let result = match (result, meter.end()) {
            (_, Some(Stopped::Budget)) => Ok(None),
            (_, Some(stopped)) => Err(stopped.error()),
            (Err(_), None) => Err(panicked()),
            (Ok(_), None) if turn.moves() => Ok(None),
            (Ok(result), None) => Ok(Some(Ok(result))),
        };
        match writer.is_over(result.as_ref().err()) {
            Some(why) => writer.end(why),
            None => writer.put_back(began.elapsed()),
        }
        // What went wrong was seen on what may not be settled, too.
        Ok(result.unwrap_or_else(|error| Some(Err(error))))
    }
}
