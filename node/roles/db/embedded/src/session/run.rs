//! How a statement is executed: where, in which transaction, and what follows from
//! an error.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use rung_db_wire::Severity;
use rung_db_wire::statistics::{Ended, Served, hash_of_normal_form, tell};
use rung_proto::trace::TraceId;
use rung_sql::{
    AdvisoryUse, CopyCommand, CopyDirection, CopyFormat, Description, Kind, SessionCommand,
    SqlError, SqlState, Statement,
};

use super::control::failed;
use super::transaction::{Opened, Phase};
use super::{Arguments, Outcome, Session, Surroundings, is_replica};
use crate::backend::{Answer, Call, Level, Open, Operation};
use crate::settings::Freshness;

impl Session {
    /// Executes one statement. After an error the transaction that it belongs to
    /// has failed, or is undone if the client did not begin it.
    ///
    /// # Errors
    /// What the client is told.
    pub async fn execute(
        &mut self,
        statement: &Statement,
        arguments: Arguments,
        surroundings: Surroundings,
    ) -> Result<Outcome, SqlError> {
        self.tick();
        let began = Instant::now();
        let done = self.dispatch(statement, arguments, surroundings).await;
        match &done {
            // It ends with its data.
            Ok(Outcome::CopyIn { .. }) => self.copying = Some((statement.clone(), began)),
            Ok(outcome) => self.ended(statement, began, Some(outcome.tag())),
            Err(error) => {
                self.ended(statement, began, None);
                self.record_error(statement.text(), error);
                Box::pin(self.fail()).await;
            }
        }
        done
    }

    /// Records an unsupported statement for `ctl doctor`.
    pub fn record_error(&self, text: &str, error: &SqlError) {
        if error.state == SqlState::NOT_SUPPORTED {
            self.shared.statistics.refuse(&self.context.database, text, &error.message);
        }
    }

    /// Counts a statement, with the tag of what it did, if it did.
    fn ended(&self, statement: &Statement, began: Instant, tag: Option<&str>) {
        if let Some(trace) = statement.note() {
            let node = self.backend.other_node().unwrap_or(self.shared.config.node);
            let trace = TraceId::new(trace);
            tell(trace, statement.text(), began, node, tag.unwrap_or("failed"));
        }
        self.shared.statistics.statement(&Ended {
            text: statement.text(),
            hash: statement.number(hash_of_normal_form),
            took: began.elapsed(),
            failed: tag.is_none(),
            database: &self.context.database,
            user: &self.user.name,
            rows: tag.and_then(|tag| tag.rsplit(' ').next()?.parse().ok()),
            executed_on: self.backend.other_node(),
        });
    }

    /// Something went wrong within the transaction, if there is one.
    pub async fn fail(&mut self) {
        match self.transaction.phase {
            Phase::Idle | Phase::Failed => {}
            Phase::Implicit => {
                self.abandon().await;
                self.end(false);
            }
            Phase::Block => {
                self.transaction.phase = Phase::Failed;
                if self.transaction.savepoints() == 0 {
                    // Nothing of it can be kept, and others wait for the writer.
                    self.abandon().await;
                }
            }
        }
    }

    /// What came together has ended without an error: it is committed if the client
    /// has not begun a transaction of its own.
    ///
    /// # Errors
    /// What the client is told. Nothing of it was done then, unless the code is
    /// 08007.
    pub async fn finish_implicit(&mut self) -> Result<(), SqlError> {
        if self.transaction.phase == Phase::Implicit {
            self.tick();
            self.commit_and_end().await?;
        }
        Ok(())
    }

    /// Portals do not outlive the transaction that they were made in.
    pub fn end_of_series(&mut self) {
        if self.transaction.phase == Phase::Idle {
            self.portals.clear();
        }
    }

    pub(super) async fn dispatch(
        &mut self,
        statement: &Statement,
        arguments: Arguments,
        surroundings: Surroundings,
    ) -> Result<Outcome, SqlError> {
        if let Kind::Control(control) = statement.kind() {
            return Box::pin(self.control(control)).await;
        }
        if self.transaction.phase == Phase::Failed {
            return Err(failed());
        }
        if self.transaction.phase == Phase::Idle && surroundings == Surroundings::OneOfSeveral {
            self.transaction.begin(Phase::Implicit, &self.settings, self.now);
        }
        match statement.kind() {
            Kind::Empty => Ok(Outcome::Empty),
            Kind::Control(_) => unreachable!("handled above"),
            Kind::Session(command) => match &**command {
                SessionCommand::SetConstraints { deferred, .. } => {
                    Box::pin(self.set_constraints(statement, *deferred)).await
                }
                SessionCommand::LockTable { .. } => Box::pin(self.lock_tables(statement)).await,
                command => Box::pin(self.command(command, arguments, surroundings)).await,
            },
            Kind::Read => {
                let call = self.call(statement, arguments);
                let answer = match statement.advisory_use() {
                    AdvisoryUse::None => self.read(call).await?,
                    AdvisoryUse::Frees if self.backend.lock_life().is_none() => {
                        self.read(call).await?
                    }
                    _ => Box::pin(self.lock(call)).await?,
                };
                self.finished(answer)
            }
            Kind::Write | Kind::Schema => {
                self.refuse_if_read_only(statement.text())?;
                let answer = self.write(self.call(statement, arguments)).await?;
                self.finished(answer)
            }
            Kind::Vacuum => Box::pin(self.vacuum(statement, arguments)).await,
            Kind::Copy(command) => Box::pin(self.copy(statement, command, arguments)).await,
        }
    }

    pub(super) fn finished(&mut self, answer: Answer) -> Result<Outcome, SqlError> {
        self.keep(&answer.complete.effects)?;
        for notice in &answer.complete.notices {
            self.notice(Severity::Notice, SqlState::SUCCESSFUL_COMPLETION, notice);
        }
        let tag = answer.complete.tag;
        Ok(match answer.rows.has_columns {
            true => Outcome::Rows { rows: answer.rows, tag },
            false => Outcome::Done { tag },
        })
    }

    /// Asks the backend, within the limits of the session.
    pub(super) async fn perform(&mut self, operation: Operation) -> Result<Answer, SqlError> {
        let limit = self.settings.limit("statement_timeout");
        let performed = self.backend.perform(operation, limit).await;
        if self.backend.take_fallback() {
            match self.transaction.is_block() {
                true => self.transaction.has_stale_read = true,
                false => self.has_stale_read = true,
            }
        }
        if let Err(error) = &performed
            && !self.backend.has_transaction()
            && self.transaction.opened != Opened::Nothing
        {
            tracing::debug!(%error, "a transaction was lost");
            self.transaction.opened = Opened::Nothing;
            self.transaction.lost = true;
        }
        performed
    }

    /// Executes a statement that reads.
    pub(super) async fn read(&mut self, call: Arc<Call>) -> Result<Answer, SqlError> {
        let in_transaction = self.transaction.phase != Phase::Idle;
        self.transaction.has_begun = in_transaction;
        if self.transaction.opened != Opened::Nothing {
            return self.perform(Operation::Run { call, open: Open::Nothing }).await;
        }
        if in_transaction && self.transaction.is_repeatable() {
            // One that may write later is better off with the newest snapshot.
            let level = if self.transaction.read_only { self.level() } else { Level::Primary };
            let open = Open::Snapshot(level);
            return self.perform_opening(Operation::Run { call, open }, Opened::Snapshot).await;
        }
        match call.statement.keep_for() {
            Some(time) => Box::pin(self.read_kept(call, time)).await,
            None => {
                let level = self.level();
                self.perform(Operation::Read { call, level }).await
            }
        }
    }

    /// Executes a query that takes or frees advisory locks.
    pub(super) async fn lock(&mut self, call: Arc<Call>) -> Result<Answer, SqlError> {
        let in_transaction = self.transaction.phase != Phase::Idle;
        self.transaction.has_begun = in_transaction;
        let patience = self.settings.limit("lock_timeout");
        self.perform(Operation::Lock { call, in_transaction, patience }).await
    }

    /// Executes a statement that writes: as a transaction of its own, or in the one
    /// that has begun.
    pub(super) async fn write(&mut self, call: Arc<Call>) -> Result<Answer, SqlError> {
        self.refuse_after_stale_read()?;
        self.shared.statistics.served(Served::Write);
        if self.transaction.phase == Phase::Idle {
            return self.perform(Operation::Write(call)).await;
        }
        let open = self.open_writer();
        self.perform_opening(Operation::Run { call, open }, Opened::Writer).await
    }

    /// Asks the backend for something before which it opens the transaction. That can be
    /// open although what it was opened for has failed, and must be ended then.
    async fn perform_opening(
        &mut self,
        operation: Operation,
        opened: Opened,
    ) -> Result<Answer, SqlError> {
        let performed = self.perform(operation).await;
        let is_news = self.backend.take_coordinated()
            || performed.is_ok()
            || self.transaction.opened == Opened::Nothing;
        if is_news && self.backend.has_transaction() {
            self.transaction.opened = opened;
        }
        performed
    }

    /// What has to be opened before something is written in this transaction.
    fn open_writer(&mut self) -> Open {
        self.transaction.has_begun = true;
        match self.transaction.opened {
            Opened::Writer => Open::Nothing,
            Opened::Nothing | Opened::Snapshot => {
                let savepoints = self.transaction.savepoints();
                Open::Writer { savepoints, repeatable: self.transaction.is_repeatable() }
            }
        }
    }

    /// How fresh the next read must be.
    pub(super) fn level(&self) -> Level {
        match self.settings.freshness() {
            freshness @ (Freshness::PreferCurrent | Freshness::Current) => {
                let may_fall_back = freshness == Freshness::PreferCurrent;
                Level::Current { token: self.token, may_fall_back }
            }
            Freshness::Any => Level::Any,
            Freshness::Bounded(age) => Level::Bounded(age),
            Freshness::Session => Level::Session(self.token),
            Freshness::Linearizable => Level::Linearizable,
        }
    }

    /// A write that is computed from stale data would overwrite acknowledged commits.
    fn refuse_after_stale_read(&mut self) -> Result<(), SqlError> {
        if !std::mem::take(&mut self.has_stale_read) && !self.transaction.has_stale_read {
            return Ok(());
        }
        self.transaction.has_stale_read = self.transaction.is_block();
        let message = "cannot write after a read that may be stale: the primary was unreachable";
        Err(SqlError::new(SqlState::SERIALIZATION_FAILURE, message)
            .hint("read the data again, and retry the transaction"))
    }

    pub(super) fn refuse_if_read_only(&self, what: &str) -> Result<(), SqlError> {
        let read_only = match self.transaction.phase {
            Phase::Idle => {
                self.settings.flag("default_transaction_read_only") || is_replica(&self.settings)
            }
            _ => self.transaction.read_only,
        };
        if !read_only {
            return Ok(());
        }
        let words = what.split(|c: char| !c.is_ascii_alphabetic()).filter(|word| !word.is_empty());
        let mut words = words.map(str::to_ascii_uppercase);
        let mut what = words.next().unwrap_or_default();
        if matches!(what.as_str(), "CREATE" | "ALTER" | "DROP")
            && let Some(object) = words.next()
        {
            what = format!("{what} {object}");
        }
        let error = SqlError::new(
            SqlState::READ_ONLY_TRANSACTION,
            format!("cannot execute {what} in a read-only transaction"),
        );
        Err(match is_replica(&self.settings) {
            true => error.hint("this connection is read-only; write with DATABASE_URL"),
            false => error,
        })
    }

    async fn vacuum(
        &mut self,
        statement: &Statement,
        arguments: Arguments,
    ) -> Result<Outcome, SqlError> {
        if self.transaction.phase != Phase::Idle {
            return Err(SqlError::new(
                SqlState::ACTIVE_TRANSACTION,
                "VACUUM cannot run inside a transaction block",
            ));
        }
        self.refuse_if_read_only("VACUUM")?;
        let answer = self.perform(Operation::Alone(self.call(statement, arguments))).await?;
        self.finished(answer)
    }

    /// What a statement takes and gives.
    ///
    /// # Errors
    /// What the client is told.
    pub async fn describe(
        &mut self,
        statement: &Statement,
        types: Arc<[Option<rung_sql::PgType>]>,
    ) -> Result<Description, SqlError> {
        let described = match statement.kind() {
            Kind::Read | Kind::Write | Kind::Schema if self.transaction.phase == Phase::Failed => {
                Err(failed())
            }
            Kind::Read | Kind::Write | Kind::Schema => {
                self.tick();
                let arguments = Arguments { types, ..Arguments::default() };
                let call = self.call(statement, arguments);
                let level = self.level();
                let described = self.perform(Operation::Describe { call, level }).await;
                described.map(|answer| answer.description.unwrap_or_default())
            }
            Kind::Session(command) => self.describe_command(command).await,
            Kind::Empty | Kind::Vacuum | Kind::Control(_) | Kind::Copy(_) => {
                Ok(Description::default())
            }
        };
        if let Err(error) = &described {
            self.record_error(statement.text(), error);
            self.fail().await;
        }
        described
    }

    async fn copy(
        &mut self,
        statement: &Statement,
        command: &CopyCommand,
        arguments: Arguments,
    ) -> Result<Outcome, SqlError> {
        let binary = command.format == CopyFormat::Binary;
        if command.direction == CopyDirection::Out {
            let answer = self.read(self.call(statement, arguments)).await?;
            let columns = answer.rows.columns.len();
            let tag = answer.complete.tag;
            return Ok(Outcome::CopyOut { rows: answer.rows, tag, binary, columns });
        }
        self.refuse_if_read_only("COPY FROM")?;
        self.refuse_after_stale_read()?;
        if self.transaction.phase == Phase::Idle {
            self.transaction.begin(Phase::Implicit, &self.settings, self.now);
        }
        let open = self.open_writer();
        let call = self.call(statement, arguments);
        let answer = self.perform_opening(Operation::CopyIn { call, open }, Opened::Writer).await?;
        Ok(Outcome::CopyIn { binary, columns: answer.complete.rows as usize })
    }

    /// Takes a piece of the data of COPY.
    ///
    /// # Errors
    /// What the client is told; the COPY is over then.
    pub async fn copy_data(&mut self, data: Bytes) -> Result<(), SqlError> {
        self.perform(Operation::CopyData(data)).await.map(|_| ())
    }

    /// The COPY has failed, or its client gave it up.
    pub async fn copy_failed(&mut self) {
        self.backend.abort_copy();
        self.copy_ended(None);
        self.fail().await;
    }

    fn copy_ended(&mut self, tag: Option<&str>) {
        if let Some((statement, began)) = self.copying.take() {
            self.ended(&statement, began, tag);
        }
    }

    /// All data of COPY has come. Gives the tag.
    ///
    /// # Errors
    /// What the client is told; nothing was copied then.
    pub async fn copy_done(&mut self) -> Result<String, SqlError> {
        // A sharded table opens its transaction only now.
        let tag = self.perform_opening(Operation::CopyDone, Opened::Writer).await?.complete.tag;
        self.copy_ended(Some(&tag));
        Ok(tag)
    }
}
