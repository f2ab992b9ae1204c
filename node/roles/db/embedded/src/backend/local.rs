//! Operations on this node's copy of a shard.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rung_db_wire::Spool;
use rung_proto::NodeId;
use rung_shard::{CopyState, ReadLevel, ReadTransaction, Shard, ShardError, Token, Verdict};
use rung_shard::{Length, Part, Trial, Turn, WriteTransaction};
use rung_sql::advisory::{LockLife, SessionLocks};
use rung_sql::{Context, CopyIn, Executor, Kind, SqlError, SqlState};

use super::trial::{is_optimistic, may_run_twice, outcome, trial_of, trial_of_description};
use super::{Answer, Bounds, Call, Failure, Level, Open, Operation};
use crate::activity;
use crate::advisory::HeldLocks;
use crate::rows::Rows;
use crate::settings::{Freshness, milliseconds};
use crate::shared::Shared;

/// The transaction that a session has open.
enum Transaction {
    None,
    Snapshot(ReadTransaction),
    Writer(WriteTransaction),
}

/// A session's hands on the copy of this node.
pub(crate) struct LocalSession {
    shard: Shard,
    spool: Arc<Spool>,
    transaction: Transaction,
    /// What the transaction reads must be so when it ends.
    is_repeatable: bool,
    /// The COPY from the client that is under way.
    copy: Option<(CopyIn, Context)>,
    /// Advisory locks, if this copy is the primary.
    locks: HeldLocks,
    activity: Arc<activity::Session>,
}

/// What one execution gives: an error of the statement is a result too.
pub(super) type Executed = Result<Answer, SqlError>;

impl LocalSession {
    pub fn new(shared: &Shared, shard: Shard, database: &str) -> Self {
        Self {
            shard,
            spool: shared.spool.clone(),
            transaction: Transaction::None,
            is_repeatable: false,
            copy: None,
            locks: HeldLocks::new(Arc::clone(&shared.lock_tables), database),
            activity: shared.activity.register(database),
        }
    }

    pub fn is_primary(shard: &Shard) -> bool {
        matches!(*shard.state().borrow(), CopyState::Primary { .. })
    }

    /// Who takes writes, as far as the copy knows: `me` also while it makes sure that
    /// nothing older is on its way, which writes wait for.
    pub fn primary_of(shard: &Shard, me: NodeId) -> Option<NodeId> {
        match *shard.state().borrow() {
            CopyState::Primary { .. } | CopyState::Taking { .. } => Some(me),
            CopyState::Follower { primary } => primary,
            CopyState::Stopped(_) => None,
        }
    }

    /// Whether its copy was closed, and the client knows of nothing that it has lost with it.
    pub fn is_void(&self) -> bool {
        let is_closed = matches!(*self.shard.state().borrow(), CopyState::Stopped(_));
        is_closed && !self.has_transaction() && self.lock_life().is_none()
    }

    pub fn has_transaction(&self) -> bool {
        !matches!(self.transaction, Transaction::None)
    }

    /// Does it here.
    pub async fn perform(
        &mut self,
        operation: Operation,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        let activity = Arc::clone(&self.activity);
        let may_wait = activity.begin(&operation);
        let result = {
            // `select!` would copy these kilobytes twice.
            let work = std::pin::pin!(self.dispatch(operation, bounds));
            tokio::select! {
                biased;
                result = work => result,
                never = activity.sample_while_waiting(), if may_wait => match never {},
            }
        };
        match &self.transaction {
            Transaction::None => activity.end(),
            Transaction::Snapshot(_) => activity.pause(None),
            Transaction::Writer(writer) => activity.pause(writer.writer_hold()),
        }
        result
    }

    async fn dispatch(&mut self, operation: Operation, bounds: &Bounds) -> Result<Answer, Failure> {
        if let Operation::Read { call, level: Level::Primary }
        | Operation::Run { call, open: Open::Snapshot(Level::Primary) } = &operation
            && Self::is_primary(&self.shard)
        {
            self.shard.read_barrier(level_on_primary(call), bounds.left()).await?;
        }
        match operation {
            Operation::Read { call, level } => self.read(call, self.level(level)?, bounds).await,
            // Their futures have kilobytes, which every read would have to allocate and copy.
            other => Box::pin(self.dispatch_boxed(other, bounds)).await,
        }
    }

    async fn dispatch_boxed(
        &mut self,
        operation: Operation,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        match operation {
            Operation::Describe { call, level } => {
                let level = self.level(level)?;
                self.describe(call, level, bounds).await
            }
            Operation::Read { .. } => unreachable!("the caller executes reads"),
            Operation::Write(call) => self.write(call, bounds).await,
            Operation::Alone(call) => self.alone(call, bounds).await,
            Operation::Run { call, open } => {
                self.open(open, &call, bounds).await?;
                self.run(call, bounds).await
            }
            Operation::Savepoint(number) => {
                self.control("SAVEPOINT", number, Part::Savepoint(number), bounds).await
            }
            Operation::Release(number) => {
                self.control("RELEASE", number, Part::Write, bounds).await
            }
            Operation::RollbackTo(number) => {
                // Reads in the discarded part must still be validated at the higher levels.
                let part = if self.is_repeatable { Part::Write } else { Part::RollbackTo(number) };
                self.control("ROLLBACK TO", number, part, bounds).await
            }
            Operation::Commit => {
                let committed = self.commit(bounds).await;
                self.locks.end_transaction();
                committed
            }
            Operation::Rollback => {
                self.rollback().await;
                self.locks.end_transaction();
                Ok(Answer::empty(&self.spool))
            }
            Operation::Lock { call, in_transaction, patience } => {
                let locked = self.lock(&call, patience, bounds).await;
                if !in_transaction {
                    self.locks.end_transaction();
                }
                locked
            }
            Operation::EndLocks => {
                self.locks.end_transaction();
                Ok(Answer::empty(&self.spool))
            }
            Operation::CopyIn { call, open } => {
                self.open(open, &call, bounds).await?;
                self.copy_in(call, bounds).await
            }
            Operation::CopyData(data) => self.copy_data(data, bounds).await,
            Operation::CopyDone => self.copy_done(bounds).await,
            Operation::Writes => {
                let writes = self.shard.writes(bounds.left(), &bounds.cancel).await?;
                Ok(Answer { writes: Some(writes), ..Answer::empty(&self.spool) })
            }
        }
    }

    /// How long the advisory locks live that the session has here.
    pub fn lock_life(&self) -> Option<LockLife> {
        self.locks.life()
    }

    /// Whether its advisory locks still count.
    pub fn has_locks(&self) -> bool {
        self.locks.are_valid(&self.shard)
    }

    /// Returns when its advisory locks do not count any more.
    pub async fn locks_lost(&self) {
        self.locks.lost(&self.shard).await;
    }

    /// Executes a query that takes or frees advisory locks, again and again until it has
    /// what it waits for. That this copy is the primary is confirmed each time.
    async fn lock(
        &mut self,
        call: &Call,
        patience: Option<Duration>,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        let locks = self.locks.now(&self.shard)?;
        let call = Arc::new(call.with_locks(&locks));
        let until = patience.map(|patience| Instant::now() + patience);
        loop {
            let (own, mut work) = (Arc::clone(&locks), reading(call.clone(), self.spool.clone()));
            let work = move |executor: &mut Executor, turn: &Turn| {
                own.begin();
                work(executor, turn)
            };
            let level = ReadLevel::Linearizable;
            let read = self.shard.read(level, bounds.left(), &bounds.cancel, work).await;
            let refused = match read {
                Ok((Ok(answer), token)) => {
                    locks.keep();
                    return with_token(Ok(answer), token);
                }
                Ok((Err(error), _)) if locks.is_waiting() => {
                    locks.begin();
                    self.wait_for_lock(&locks, until, bounds).await.err().map(|why| match why {
                        Some(failure) => failure,
                        None => error.into(),
                    })
                }
                Ok((Err(error), _)) => Some(error.into()),
                Err(error) => Some(error.into()),
            };
            if let Some(failure) = refused {
                locks.begin();
                locks.stop_waiting();
                return Err(failure);
            }
        }
    }

    /// Waits until a lock can be had. Nothing is said of a wait that was too long for the
    /// session.
    async fn wait_for_lock(
        &self,
        locks: &SessionLocks,
        until: Option<Instant>,
        bounds: &Bounds,
    ) -> Result<(), Option<Failure>> {
        let patience = async {
            match until {
                Some(until) => tokio::time::sleep_until(until.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = std::future::poll_fn(|cx| locks.poll_free(cx)) => Ok(()),
            () = patience => Err(None),
            () = bounds.cancel.canceled() => Err(Some(ShardError::Canceled.into())),
            () = tokio::time::sleep_until(bounds.deadline.into()) => {
                Err(Some(ShardError::TimedOut("an advisory lock").into()))
            }
            () = self.locks_lost() => {
                Err(Some(Failure::not_done("another node became the primary", None)))
            }
        }
    }

    async fn describe(
        &mut self,
        call: Arc<Call>,
        level: ReadLevel,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        let work = move |executor: &mut Executor| {
            executor.describe(&call.statement, &call.types, &call.context)
        };
        let (left, cancel) = (bounds.left(), &bounds.cancel);
        let described = match &mut self.transaction {
            Transaction::None => {
                let work = move |executor: &mut Executor, _: &Turn| work(executor);
                self.shard.read(level, left, cancel, work).await?.0
            }
            Transaction::Snapshot(snapshot) => {
                let work = move |executor: &mut Executor, _: &Turn| work(executor);
                snapshot.run(left, cancel, work).await?
            }
            Transaction::Writer(writer) => {
                let work = move |executor: &mut Executor, _: &Turn| work(executor);
                let trial = trial_of_description(writer);
                writer.try_short(left, cancel, trial, |_| Length::Short, work).await?
            }
        };
        let mut answer = Answer::empty(&self.spool);
        answer.description = Some(described?);
        Ok(answer)
    }

    /// What a copy has to know, for what the session asks.
    fn level(&self, level: Level) -> Result<ReadLevel, Failure> {
        Ok(match level {
            Level::Any => ReadLevel::Any,
            Level::Session(None) => ReadLevel::Leased,
            Level::Bounded(age) => ReadLevel::Bounded(age),
            Level::Session(Some(token)) => ReadLevel::Session(token),
            Level::Current { token, .. } => {
                token.iter().try_for_each(|token| self.shard.check_token(token))?;
                ReadLevel::Current
            }
            Level::Linearizable => ReadLevel::Linearizable,
            Level::Primary if Self::is_primary(&self.shard) => ReadLevel::Any,
            Level::Primary => {
                return Err(Failure::not_done("this node is not the primary", None));
            }
        })
    }

    async fn read(
        &mut self,
        call: Arc<Call>,
        level: ReadLevel,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        let work = reading(call, self.spool.clone());
        let read = self.shard.read(level, bounds.left(), &bounds.cancel, work);
        let (answer, token) = read.await?;
        with_token(answer, token)
    }

    async fn write(&mut self, call: Arc<Call>, bounds: &Bounds) -> Result<Answer, Failure> {
        let spool = self.spool.clone();
        let length = length_of(&call);
        let activity = Arc::clone(&self.activity);
        let work = move |executor: &mut Executor| match activity
            .execute(|| execute(executor, &call, Rows::new(&spool)))
        {
            Ok(answer) => Verdict::Keep(Ok(answer)),
            Err(error) => Verdict::Undo(Err(error)),
        };
        let written = self.shard.write_short(bounds.left(), &bounds.cancel, length, work).await;
        let (answer, token) = written.map_err(|error| match error {
            // Nothing of it is left, and it was the whole transaction.
            ShardError::Lost => Failure::not_done(error.to_string(), None),
            error => error.into(),
        })?;
        with_token(answer, token)
    }

    async fn alone(&mut self, call: Arc<Call>, bounds: &Bounds) -> Result<Answer, Failure> {
        let spool = self.spool.clone();
        let activity = Arc::clone(&self.activity);
        let work = move |executor: &mut Executor| {
            activity.execute(|| execute(executor, &call, Rows::new(&spool)))
        };
        let (answer, token) = self.shard.alone(bounds.left(), &bounds.cancel, work).await?;
        with_token(answer, token)
    }

    /// Opens what the next statement needs: an optimistic transaction, if it allows one.
    async fn open(&mut self, open: Open, call: &Call, bounds: &Bounds) -> Result<(), Failure> {
        let drafted = is_optimistic(call) && may_run_twice(call);
        if !self.has_transaction()
            && matches!(open, Open::Writer { .. })
            && Self::is_primary(&self.shard)
        {
            self.shard.read_barrier(ReadLevel::Leased, bounds.left()).await?;
        }
        let (left, cancel) = (bounds.left(), &bounds.cancel);
        match open {
            Open::Nothing if self.has_transaction() => Ok(()),
            Open::Nothing => Err(not_open()),
            // Whoever reads at the primary may write later.
            Open::Snapshot(Level::Primary) if drafted && let Some(draft) = self.shard.draft() => {
                (self.transaction, self.is_repeatable) = (Transaction::Writer(draft), true);
                Ok(())
            }
            Open::Snapshot(level) => {
                let level = self.level(level)?;
                let snapshot = self.shard.begin_read(level, left).await?;
                self.transaction = Transaction::Snapshot(snapshot);
                Ok(())
            }
            Open::Writer { savepoints, repeatable } => {
                let writer = match std::mem::replace(&mut self.transaction, Transaction::None) {
                    Transaction::Snapshot(snapshot) => {
                        self.writer_at(snapshot.token(), bounds).await?
                    }
                    // It has read so far.
                    Transaction::Writer(draft) => draft,
                    Transaction::None if drafted => self.shard.begin_draft(left, cancel).await?,
                    // Coordination between shards relies on the wait for pending commits.
                    Transaction::None if call.context.is_internal => {
                        self.shard.begin(left, cancel).await?
                    }
                    Transaction::None => self.shard.begin(left, cancel).await?.with_rehearsals(),
                };
                (self.transaction, self.is_repeatable) = (Transaction::Writer(writer), repeatable);
                for number in 0..savepoints {
                    self.control("SAVEPOINT", number, Part::Savepoint(number), bounds).await?;
                }
                Ok(())
            }
        }
    }

    /// The writer, if nothing was committed since a snapshot was taken.
    async fn writer_at(&self, seen: Token, bounds: &Bounds) -> Result<WriteTransaction, Failure> {
        let (left, cancel) = (bounds.left(), &bounds.cancel);
        let mut writer = self.shard.begin(left, cancel).await?;
        // Its answer comes when all that it sees is settled, and nobody else has written
        // since.
        writer.run_short(left, cancel, |_| Length::Short, |_, _| ()).await?;
        if !is_same_place(seen, self.shard.position()) {
            writer.rollback().await;
            return Err(ShardError::Changed.into());
        }
        Ok(writer)
    }

    async fn run(&mut self, call: Arc<Call>, bounds: &Bounds) -> Result<Answer, Failure> {
        let spool = self.spool.clone();
        if let Transaction::Snapshot(snapshot) = &mut self.transaction {
            let done = snapshot.run(bounds.left(), &bounds.cancel, reading(call, spool)).await;
            return self.kept(done).await;
        }
        let Transaction::Writer(writer) = &mut self.transaction else { return Err(not_open()) };
        let (left, cancel) = (bounds.left(), &bounds.cancel);
        let (length, trial) = (length_of(&call), trial_of(&call, self.is_repeatable));
        let done = if matches!(call.statement.kind(), Kind::Read) {
            // A replaced primary would miss the commits of its successor.
            let confirmed = match level_on_primary(&call) {
                level @ (ReadLevel::Current | ReadLevel::Linearizable) => {
                    self.shard.read_barrier(level, left).await
                }
                _ => Ok(()),
            };
            match confirmed {
                Ok(()) => writer.try_short(left, cancel, trial, length, reading(call, spool)).await,
                Err(error) => Err(error),
            }
        } else {
            let activity = Arc::clone(&self.activity);
            let work = move |executor: &mut Executor, _: &Turn| {
                activity.execute(|| execute(executor, &call, Rows::new(&spool)))
            };
            writer.try_short(left, cancel, trial, length, work).await
        };
        self.kept(done).await
    }

    async fn copy_in(&mut self, call: Arc<Call>, bounds: &Bounds) -> Result<Answer, Failure> {
        let context = call.context.clone();
        let work = move |executor: &mut Executor| match call.statement.kind() {
            Kind::Copy(command) => executor.copy_in(command, &call.context),
            _ => Err(SqlError::new(SqlState::INTERNAL, "the COPY request has no COPY statement")),
        };
        let copy = self.within(bounds, work).await?;
        let mut answer = Answer::empty(&self.spool);
        answer.complete.rows = copy.columns() as u64;
        self.copy = Some((copy, context));
        Ok(answer)
    }

    async fn copy_data(&mut self, data: Bytes, bounds: &Bounds) -> Result<Answer, Failure> {
        let (mut copy, context) = self.copy.take().ok_or_else(no_copy)?;
        let work = move |executor: &mut Executor| {
            executor.copy_data(&mut copy, &data, &context)?;
            Ok((copy, context))
        };
        self.copy = Some(self.within(bounds, work).await?);
        Ok(Answer::empty(&self.spool))
    }

    async fn copy_done(&mut self, bounds: &Bounds) -> Result<Answer, Failure> {
        let (copy, context) = self.copy.take().ok_or_else(no_copy)?;
        let work = move |executor: &mut Executor| executor.copy_end(copy, &context);
        let complete = self.within(bounds, work).await?;
        Ok(Answer { complete, ..Answer::empty(&self.spool) })
    }

    async fn control(
        &mut self,
        verb: &str,
        number: usize,
        part: Part,
        bounds: &Bounds,
    ) -> Result<Answer, Failure> {
        let command = format!("{verb} rung_client_{number}");
        let spool = self.spool.clone();
        let work = move |executor: &mut Executor, _: &Turn| {
            let done = executor.connection().execute_batch(&command);
            done.map(|()| Answer::empty(&spool)).map_err(|error| {
                SqlError::new(SqlState::INTERNAL, format!("{command} failed: {error}"))
            })
        };
        let Transaction::Writer(writer) = &mut self.transaction else { return Err(not_open()) };
        let (left, cancel) = (bounds.left(), &bounds.cancel);
        // Nobody else can change what it comes to.
        let trial = Trial::Kept { key: 0, outcome, part };
        let done = writer.try_short(left, cancel, trial, |_| Length::Short, work).await;
        self.kept(done).await
    }

    /// Does something in the transaction that has the writer.
    async fn within<R: Send + 'static>(
        &mut self,
        bounds: &Bounds,
        work: impl FnOnce(&mut Executor) -> Result<R, SqlError> + Send + 'static,
    ) -> Result<R, Failure> {
        let Transaction::Writer(writer) = &mut self.transaction else { return Err(not_open()) };
        let done = writer.run(bounds.left(), &bounds.cancel, work).await;
        self.kept(done).await
    }

    /// What a part of the transaction came to. After most errors it is over.
    async fn kept<R>(
        &mut self,
        done: Result<Result<R, SqlError>, ShardError>,
    ) -> Result<R, Failure> {
        match done {
            Ok(executed) => Ok(executed?),
            Err(error) => {
                if error.ends_transaction() {
                    self.rollback().await;
                }
                Err(error.into())
            }
        }
    }

    async fn commit(&mut self, bounds: &Bounds) -> Result<Answer, Failure> {
        let mut answer = Answer::empty(&self.spool);
        match std::mem::replace(&mut self.transaction, Transaction::None) {
            Transaction::None => return Err(not_open()),
            Transaction::Snapshot(snapshot) => drop(snapshot),
            Transaction::Writer(writer) => {
                answer.token = Some(writer.commit(bounds.left()).await?);
            }
        }
        Ok(answer)
    }

    /// Gives up what is open.
    pub async fn rollback(&mut self) {
        self.copy = None;
        self.activity.end();
        match std::mem::replace(&mut self.transaction, Transaction::None) {
            Transaction::None => {}
            Transaction::Snapshot(snapshot) => drop(snapshot),
            Transaction::Writer(writer) => writer.rollback().await,
        }
    }
}

impl Answer {
    pub(crate) fn empty(spool: &Arc<Spool>) -> Self {
        Self {
            complete: Default::default(),
            rows: Rows::new(spool),
            description: None,
            token: None,
            writes: None,
        }
    }
}

/// The barrier before a read that has to run on the primary.
fn level_on_primary(call: &Call) -> ReadLevel {
    match Freshness::of(&call.context.settings) {
        Freshness::Any => ReadLevel::Any,
        Freshness::Bounded(age) => ReadLevel::Bounded(age),
        Freshness::Session => ReadLevel::Leased,
        Freshness::PreferCurrent | Freshness::Current => ReadLevel::Current,
        Freshness::Linearizable => ReadLevel::Linearizable,
    }
}

/// Reads. What does not fit into memory is read where there is time for it.
fn reading(
    call: Arc<Call>,
    spool: Arc<Spool>,
) -> impl FnMut(&mut Executor, &Turn) -> Executed + Send + 'static {
    move |executor, turn| {
        let mut rows = Rows::new(&spool);
        rows.in_memory_only = !turn.may_block();
        let done = execute(executor, &call, rows);
        if matches!(&done, Ok(answer) if answer.rows.has_overflowed) {
            turn.move_to_thread();
        }
        done
    }
}

/// How long a statement can take.
fn length_of(call: &Arc<Call>) -> impl FnMut(&mut Executor) -> Length + use<> {
    let call = Arc::clone(call);
    move |executor| match call.statement.kind() {
        Kind::Read => Length::Interruptible,
        _ if executor.is_brief(&call.statement, &call.types, &call.context) => Length::Short,
        _ => Length::Long,
    }
}

fn not_open() -> Failure {
    Failure::not_done("the transaction is not open on this node", None)
}

fn no_copy() -> Failure {
    Failure::sql(SqlState::PROTOCOL_VIOLATION, "no COPY FROM STDIN is in progress")
}

fn execute(executor: &mut Executor, call: &Call, mut rows: Rows) -> Executed {
    rows.is_copy = matches!(call.statement.kind(), Kind::Copy(_));
    let lock_timeout = call.context.settings.get("lock_timeout").and_then(|it| milliseconds(it));
    if let Some(timeout @ 1..) = lock_timeout {
        executor.set_lock_timeout(Duration::from_millis(timeout));
    }
    let complete = executor.execute(
        &call.statement,
        &call.types,
        &call.parameters,
        &call.formats,
        &call.context,
        &mut rows,
    )?;
    rows.check()?;
    Ok(Answer { complete, rows, description: None, token: None, writes: None })
}

fn with_token(answer: Executed, token: Token) -> Result<Answer, Failure> {
    let mut answer = answer?;
    answer.token = Some(token);
    Ok(answer)
}

/// Whether nothing was committed between two positions. A new epoch alone changes
/// nothing.
fn is_same_place(one: Token, other: Token) -> bool {
    one.generation == other.generation && one.sequence == other.sequence
}
