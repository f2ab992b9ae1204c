//! Everything that the executor leaves to `sharding`, which implements this trait for it.

use rusqlite::Connection;

use super::{Executor, KeyFields};
use crate::analyze::Plan;
use crate::statement::ShardCommand;
use crate::values::slots::SlotSet;
use crate::{Complete, Context, Parameters, PgType, Relation, RowSink, SqlError, Statement};

/// Begins the notice in which a shard reports its catalog version to an internal read.
pub const SCHEMA_NOTICE: &str = "schema ";

/// Executes the plan of an INSERT, UPDATE or DELETE.
pub(crate) type RunPlan<'a> = &'a mut dyn FnMut(&mut Executor, &Plan) -> Result<Complete, SqlError>;

pub(crate) trait ShardHook {
    /// What a connection retains between statements.
    type State;

    fn register(connection: &Connection) -> rusqlite::Result<Self::State>;

    /// Refuses a statement whose rows are on another shard. For Rung's own statements, it returns
    /// a notice with this shard's slots.
    fn admit(
        &mut self,
        statement: &Statement,
        types: &[Option<PgType>],
        parameters: &Parameters,
        context: &Context,
    ) -> Result<Option<String>, SqlError>;

    /// What the rows of a COPY are checked against, unless this file takes all rows of the table.
    fn admit_copy(
        &mut self,
        relation: &Relation,
        names: &[String],
        context: &Context,
    ) -> Result<Option<(KeyFields, SlotSet)>, SqlError>;

    fn run_shard_command(
        &mut self,
        command: &ShardCommand,
        parameters: &Parameters,
        context: &Context,
        rows: &mut dyn RowSink,
    ) -> Result<Complete, SqlError>;

    /// Changes the schema, together with the other shards if there are any.
    fn migrate(&mut self, statement: &Statement, context: &Context) -> Result<Complete, SqlError>;

    /// Executes an INSERT, UPDATE or DELETE in a file that is a shard.
    fn write(
        &mut self,
        statement: &Statement,
        plan: &Plan,
        context: &Context,
        run: RunPlan<'_>,
    ) -> Result<Complete, SqlError>;

    /// The INSERT for the rows of a COPY that [`Self::admit_copy`] has restricted.
    fn copy_statement(&mut self, plan: &Plan) -> Result<String, SqlError>;
}
