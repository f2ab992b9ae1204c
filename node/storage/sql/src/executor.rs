//! Executes statements on one SQLite connection.

mod brevity;
mod cascades;
mod catalog_state;
mod copy_in;
mod copy_out;
mod copy_records;
mod copy_split;
mod copy_text;
mod deferred;
mod errors;
mod guards;
mod keys;
mod lifted;
mod like_ranges;
mod locks;
mod plans;
mod regex_indexes;
mod run;
mod shard_hook;
mod touched;

use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

pub use copy_in::CopyIn;
pub use copy_split::{CopyRow, CopySplit};
pub(crate) use copy_text::write_text as write_copy_text;

pub(crate) use copy_split::KeyFields;
pub use shard_hook::SCHEMA_NOTICE;
pub(crate) use shard_hook::{RunPlan, ShardHook};
pub use touched::Written;

use crate::analyze::{Plan, Tag};
use crate::catalog::missing_relation;
use crate::context::{Context, SharedContext};
use crate::result::{Complete, Description, Formats, Parameters, ResultColumn, RowSink};
use crate::row_locks::LockLog;
use crate::row_locks::observer::Interruption;

use crate::statement::{Body, CopyDirection, Kind, SessionCommand, Statement};
use crate::system::{SequenceValues, System};
use crate::tape::Tape;
use crate::{
    Catalog, PgType, Relation, SqlError, SqlState, TypeUse, catalog_store, functions, schema,
};
use catalog_state::CatalogState;
use guards::Noted;
use lifted::Filled;
use plans::Plans;

/// Statements that SQLite keeps compiled, for each connection.
const PREPARED_STATEMENTS: usize = 256;

/// A connection that speaks PostgreSQL's language. It begins and ends no
/// transactions; each statement is atomic within what its owner began. A transaction
/// that cannot write must be ended by ROLLBACK, for the catalog's sake.
pub struct Executor {
    connection: Connection,
    context: SharedContext,
    catalog: Arc<Catalog>,
    catalog_state: CatalogState,
    /// `catalog` was loaded in a transaction that had changed it.
    is_catalog_provisional: bool,
    /// See [`Self::set_omits_collations`].
    omits_collations: bool,
    system: System,
    plans: Plans,
    noted: Noted,
    pub(crate) write_state: <Self as ShardHook>::State,
    pub(crate) locks: LockLog,
    written: Written,
    /// Where rows are written before they are given to the sink.
    buffer: Vec<u8>,
}

impl Executor {
    /// Prepares a connection: limits, functions, collations, foreign keys.
    ///
    /// # Errors
    /// What SQLite gives when it cannot be set up, such as for a lack of memory.
    pub fn new(connection: Connection) -> Result<Self, SqlError> {
        Self::sharing(connection, SequenceValues::default())
    }

    /// As [`Executor::new`], for one of several connections that write to a database.
    ///
    /// # Errors
    /// As [`Executor::new`].
    pub fn sharing(mut connection: Connection, given: SequenceValues) -> Result<Self, SqlError> {
        let context = SharedContext::new(Context::new("", ""));
        let noted = set_up(&connection, &context).map_err(|error| errors::plain(&error))?;
        let catalog_state =
            CatalogState::of(&mut connection).map_err(|error| errors::plain(&error))?;
        let system = System::register(&connection, &context, given)
            .map_err(|error| errors::plain(&error))?;
        let write_state = Self::register(&connection).map_err(|error| errors::plain(&error))?;
        let locks = LockLog::register(&connection).map_err(|error| errors::plain(&error))?;
        Ok(Self {
            connection,
            system,
            context,
            catalog: Arc::default(),
            catalog_state,
            is_catalog_provisional: false,
            omits_collations: false,
            plans: Plans::new(),
            noted,
            write_state,
            locks,
            written: Written::default(),
            buffer: Vec::new(),
        })
    }

    /// Creates the tables of the catalog in an empty database.
    pub fn install(&mut self) -> Result<(), SqlError> {
        self.writes_anything();
        self.catalog_state.changes();
        catalog_store::install(&self.connection)
    }

    /// Executes something so that it can be executed once more with the same random
    /// numbers, times and values of sequences, by [`Executor::playing`].
    pub fn recording<R>(&mut self, work: impl FnOnce(&mut Executor) -> R) -> (R, Tape) {
        let recording = self.context.recorder.record();
        let result = work(self);
        (result, recording.end())
    }

    /// Executes something with what it was given when it was recorded.
    pub fn playing<R>(&mut self, tape: &Tape, work: impl FnOnce(&mut Executor) -> R) -> R {
        let _playing = self.context.recorder.play(tape);
        work(self)
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// For what replaces the whole database.
    pub fn connection_mut(&mut self) -> &mut Connection {
        self.schema_changed();
        &mut self.connection
    }

    /// The schema as the connection sees it now.
    pub fn catalog(&mut self) -> Result<Arc<Catalog>, SqlError> {
        if self.catalog_state.is_current(&self.connection) {
            return Ok(self.catalog.clone());
        }
        let version = catalog_store::load_version(&self.connection)?;
        // After a rollback, another connection may have committed the same version number.
        let is_changed = self.catalog_state.is_changed();
        if version != self.catalog.version
            || (self.is_catalog_provisional && !is_changed)
            || self
                .catalog
                .regex_indexes
                .has_changed(&self.connection)
                .map_err(|it| errors::plain(&it))?
        {
            self.catalog = Arc::new(catalog_store::load_catalog(&self.connection)?);
            self.is_catalog_provisional = is_changed && !self.connection.is_autocommit();
            self.system.set_catalog(self.catalog.clone());
            self.locks.set_catalog(&self.catalog);
        }
        self.catalog_state.looked_at(&self.connection);
        Ok(self.catalog.clone())
    }

    /// Has the system relations show another schema, until this connection's own changes.
    pub(crate) fn set_system_catalog(&mut self, catalog: Arc<Catalog>) -> Result<(), SqlError> {
        self.catalog()?;
        self.system.set_catalog(catalog);
        Ok(())
    }

    /// Says which parameters a statement takes and which columns it gives. Types that
    /// are not given are inferred.
    pub fn describe(
        &mut self,
        statement: &Statement,
        parameter_types: &[Option<PgType>],
        context: &Context,
    ) -> Result<Description, SqlError> {
        match (statement.kind(), statement.body()) {
            (Kind::Read | Kind::Write, Body::Statement(_)) => {
                if parameter_types.is_empty()
                    && let Some((plan, _)) = self.filled(statement, context)?
                {
                    let columns = plan.columns.clone();
                    return Ok(Description { parameters: Vec::new(), columns });
                }
                let plan = self.plan(statement, parameter_types, context)?;
                Ok(Description {
                    parameters: plan.parameters.clone(),
                    columns: plan.columns.clone(),
                })
            }
            (_, Body::Explain(statement)) => {
                let parameters = match statement.body() {
                    Body::Statement(_) => {
                        self.plan(statement, parameter_types, context)?.parameters.clone()
                    }
                    _ => Vec::new(),
                };
                Ok(Description { parameters, columns: vec![explain_column()] })
            }
            _ => Ok(Description::default()),
        }
    }

    /// Executes a statement of the kinds read, write, schema and vacuum, and `COPY ... TO
    /// STDOUT`, whose records are given to the sink one by one with the number of fields
    /// 0. After an error, the caller must roll back the transaction or its savepoint.
    ///
    /// # Errors
    /// As PostgreSQL's; 57014 if the connection was interrupted, which also undoes the
    /// transaction that the statement is part of.
    pub fn execute(
        &mut self,
        statement: &Statement,
        parameter_types: &[Option<PgType>],
        parameters: &Parameters,
        formats: &Formats,
        context: &Context,
        rows: &mut dyn RowSink,
    ) -> Result<Complete, SqlError> {
        let catalog = self.catalog()?;
        refuse_if_moved(&catalog)?;
        let told = match catalog.shard {
            Some(_) => self.admit(statement, parameter_types, parameters, context)?,
            None => None,
        };
        let mut complete =
            self.execute_here(statement, parameter_types, parameters, formats, context, rows)?;
        if told.is_some() && matches!(statement.kind(), Kind::Read) {
            complete.notices.push(format!("{}{}", SCHEMA_NOTICE, self.catalog.version));
        }
        complete.notices.extend(told);
        Ok(complete)
    }

    #[allow(clippy::too_many_arguments)] // those of `execute`
    fn execute_here(
        &mut self,
        statement: &Statement,
        parameter_types: &[Option<PgType>],
        parameters: &Parameters,
        formats: &Formats,
        context: &Context,
        rows: &mut dyn RowSink,
    ) -> Result<Complete, SqlError> {
        match (statement.kind(), statement.body()) {
            (Kind::Empty, _) => Ok(Complete::default()),
            (_, Body::Shard(command)) => {
                self.writes_anything();
                self.context.set(context);
                let command = command.clone();
                self.run_shard_command(&command, parameters, context, rows)
            }
            (Kind::Schema | Kind::Vacuum, _) => {
                statement.rewritten_tables().for_each(|it| self.locks.lock_table(&it, false));
                self.locks.set_paused(&self.connection, true);
                let complete = self.migrate(statement, context);
                self.locks.set_paused(&self.connection, false);
                complete
            }
            (Kind::Read | Kind::Write, Body::Statement(_)) => {
                let (plan, values) = self.bound(statement, parameter_types, parameters, context)?;
                self.context.set(context);
                if matches!(statement.kind(), Kind::Write) {
                    self.writes(&plan);
                }
                let mut run =
                    |it: &mut Self, plan: &Plan| it.run(plan, &values, formats, context, rows);
                let result = match plan.target.is_some() {
                    true => {
                        self.checking_keys(&plan, &values, context, |it| match it.catalog.shard {
                            Some(_) => it.write(statement, &plan, context, &mut run),
                            None => run(it, &plan),
                        })
                    }
                    false => run(self, &plan),
                };
                self.locks.probe(&self.connection, (statement, &plan, &values), &result);
                let mut complete = result?;
                if context.tells_tables {
                    complete.tables = self.tables_of(&plan);
                }
                complete.effects = std::mem::take(&mut self.context.lock().effects);
                Ok(complete)
            }
            (Kind::Copy(command), _) if command.direction == CopyDirection::Out => {
                self.copy_out(command, parameter_types, parameters, context, rows)
            }
            (Kind::Read, Body::Explain(statement)) => {
                self.explain(statement, parameter_types, parameters, context, rows)
            }
            (Kind::Session(command), _) => match &**command {
                SessionCommand::SetConstraints { names, deferred } => {
                    self.set_constraints(names, *deferred, context)
                }
                SessionCommand::LockTable { tables, is_access_share, nowait } => {
                    let locked = tables.iter().filter(|_| !is_access_share && !context.is_internal);
                    locked.for_each(|table| self.locks.lock_table(table, *nowait));
                    self.lock_tables(tables)
                }
                _ => Err(for_the_session()),
            },
            _ => Err(for_the_session()),
        }
    }

    /// Translates the error of a row that another shard has inserted, updated or deleted.
    pub(crate) fn row_error(
        &self,
        error: &rusqlite::Error,
        table: &Arc<Relation>,
        tag: Tag,
    ) -> SqlError {
        let plan = Plan {
            sql: String::new(),
            parameters: Vec::new(),
            lifted: Vec::new(),
            columns: Vec::new(),
            tag,
            target: Some(Arc::clone(table)),
            keys: Default::default(),
            notes_rows: false,
            acts_on_target: false,
            cacheable: false,
            is_brief: Default::default(),
            tables: Default::default(),
            likes: Default::default(),
            generic: Default::default(),
            top_rows: None,
        };
        self.explained(error, &plan, &[])
    }

    /// Checks that the tables exist.
    fn lock_tables(&mut self, tables: &[String]) -> Result<Complete, SqlError> {
        let catalog = self.catalog()?;
        match tables.iter().find(|table| catalog.relation(table).is_none()) {
            Some(table) => Err(missing_relation(table)),
            None => Ok(Complete { tag: "LOCK TABLE".to_owned(), ..Complete::default() }),
        }
    }

    /// Makes all later statements fail because the database has moved, or removes the fence that
    /// the same `operation` has set.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn set_moved(&mut self, has_moved: bool, operation: u64) -> Result<(), SqlError> {
        self.schema_changed();
        catalog_store::note_moved(&self.connection, has_moved, operation)
    }

    /// The operation whose fence is set. This does not load the catalog.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn moved_by(&self) -> Result<Option<u64>, SqlError> {
        match catalog_store::load_version(&self.connection)? {
            0 => Ok(None),
            _ => catalog_store::moved_by(&self.connection),
        }
    }

    /// The schema was changed by other ways than statements.
    pub(crate) fn schema_changed(&mut self) {
        self.writes_anything();
        self.catalog = Arc::default();
        self.catalog_state.changes();
    }

    pub(crate) fn change_schema(
        &mut self,
        statement: &Statement,
        context: &Context,
    ) -> Result<Complete, SqlError> {
        let catalog = self.catalog()?;
        self.catalog_state.changes();
        self.system.given.discard_after(catalog.version);
        self.context.set(context);
        let complete = match statement.body() {
            Body::Statement(ast) => {
                let (extras, omits) = (statement.extras(), self.omits_collations);
                schema::execute_schema(&self.connection, &catalog, ast, extras, omits, context)
            }
            Body::Schema(command) => {
                schema::execute_command(&self.connection, &catalog, command, context)
            }
            Body::Vacuum(vacuum) => {
                // It assigns new rowids.
                if vacuum.full {
                    self.stop_tracking(Interruption::Schema);
                }
                let is_vacuum = matches!(statement.kind(), Kind::Vacuum);
                schema::maintain(&self.connection, &catalog, vacuum, is_vacuum)
            }
            Body::None | Body::Explain(_) | Body::Shard(_) => {
                Err(SqlError::new(SqlState::INTERNAL, "a schema change has no statement"))
            }
        };
        // A statement that SQLite rolled back may have taken the catalog with it.
        self.schema_changed();
        let mut complete = complete?;
        if catalog.shard == Some(0) && !context.is_internal && statement.changes_schema() {
            catalog_store::shard::log_change(&self.connection, statement.text())?;
        }
        complete.effects = std::mem::take(&mut self.context.lock().effects);
        Ok(complete)
    }

    /// The plan of a query or DML, made or found.
    fn plan(
        &mut self,
        statement: &Statement,
        parameter_types: &[Option<PgType>],
        context: &Context,
    ) -> Result<Arc<Plan>, SqlError> {
        let statement = statement.with_literals()?;
        let catalog = self.catalog()?;
        self.plans.get(&statement, parameter_types, &catalog, context)
    }

    /// The plan of a query or DML with values for the parameters of SQLite's statement.
    fn bound(
        &mut self,
        statement: &Statement,
        parameter_types: &[Option<PgType>],
        parameters: &Parameters,
        context: &Context,
    ) -> Result<Filled, SqlError> {
        if parameters.values.is_empty()
            && parameter_types.is_empty()
            && let Some(filled) = self.filled(statement, context)?
        {
            return Ok(filled);
        }
        let plan = self.plan(statement, parameter_types, context)?;
        let values = run::decoded(&plan, parameters, &self.catalog, context)?;
        Ok((plan, values))
    }

    fn explain(
        &mut self,
        statement: &Statement,
        parameter_types: &[Option<PgType>],
        parameters: &Parameters,
        context: &Context,
        rows: &mut dyn RowSink,
    ) -> Result<Complete, SqlError> {
        if !matches!(
            (statement.kind(), statement.body()),
            (Kind::Read | Kind::Write, Body::Statement(_))
        ) {
            return Err(SqlError::not_supported(
                "EXPLAIN of this statement",
                "Explain queries, INSERT, UPDATE and DELETE.",
            ));
        }
        let plan = self.plan(statement, parameter_types, context)?;
        let values = run::decoded(&plan, parameters, &self.catalog, context)
            .unwrap_or_else(|_| vec![rusqlite::types::Value::Null; plan.parameters.len()]);
        self.explain_plan(&plan, &values, rows)
    }

    /// Why the transaction could not be committed now: a deferred foreign key that
    /// nothing has satisfied yet. To be asked before RELEASE and COMMIT.
    pub fn deferred_violation(&self) -> Option<SqlError> {
        deferred::violation(&self.connection)
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.stop_tracking(Interruption::Primary);
        catalog_state::forget(&mut self.connection);
    }
}

/// The client's next connection goes where the rows are.
fn refuse_if_moved(catalog: &Catalog) -> Result<(), SqlError> {
    match catalog.has_moved {
        true => Err(SqlError::moved_to_postgres()),
        false => Ok(()),
    }
}

fn for_the_session() -> SqlError {
    SqlError::new(SqlState::INTERNAL, "the executor received a session command")
}

fn explain_column() -> ResultColumn {
    ResultColumn {
        name: "QUERY PLAN".to_owned(),
        data_type: TypeUse { base: PgType::Text, modifier: -1 },
        table_oid: 0,
        column_number: 0,
        format: 0,
    }
}

fn set_up(connection: &Connection, context: &SharedContext) -> rusqlite::Result<Noted> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
    // A name in double quotes is never a string.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DDL, false)?;
    connection.set_prepared_statement_cache_capacity(PREPARED_STATEMENTS);
    crate::statistics::disable_bloom_filters(connection);
    functions::register(connection, context)?;
    guards::register(connection)
}
