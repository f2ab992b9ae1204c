//! Where statements enter this module.

use rusqlite::Connection;

use super::coordination::{WriteState, is_whole};
use super::{Given, Route, SlotSet, key_of, route};
use crate::analyze::Plan;
use crate::executor::{KeyFields, RunPlan, ShardHook};
use crate::statement::{Body, ShardCommand};
use crate::{
    Complete, Context, CopyIn, Executor, Parameters, PgType, Relation, RowSink, SqlError, SqlState,
    Statement,
};

impl ShardHook for Executor {
    type State = WriteState;

    fn register(connection: &Connection) -> rusqlite::Result<WriteState> {
        WriteState::register(connection)
    }

    fn admit(
        &mut self,
        statement: &Statement,
        types: &[Option<PgType>],
        parameters: &Parameters,
        context: &Context,
    ) -> Result<Option<String>, SqlError> {
        if matches!(statement.body(), Body::Shard(_)) {
            return Ok(None);
        }
        let Some(share) = self.share()? else { return Ok(None) };
        self.refuse_while_restoring(&share)?;
        if context.is_internal {
            return Ok(Some(share.slots.to_string()));
        }
        let is_whole = is_whole(&share);
        if !is_whole && statement.fills_new_table() {
            let hint = "Create the table, and then insert the rows.";
            return Err(SqlError::not_supported("a new table from rows of several shards", hint));
        }
        let given = Given { types, parameters, context };
        let is_here = is_whole
            || context.coordination.as_ref().is_some_and(|it| it.is_redirected)
            || match route(statement, &given, &*self.catalog()?)? {
                Route::Anywhere => true,
                Route::First => share.shard == 0,
                Route::Slot(slot) => share.slots.contains(slot),
                Route::Everywhere => false,
            };
        if is_here {
            return Ok(None);
        }
        let what = "the rows of the statement are on another shard";
        Err(SqlError::new(SqlState::ROWS_ELSEWHERE, what))
    }

    fn admit_copy(
        &mut self,
        relation: &Relation,
        names: &[String],
        context: &Context,
    ) -> Result<Option<(KeyFields, SlotSet)>, SqlError> {
        let Some(share) = self.share()? else { return Ok(None) };
        self.refuse_while_restoring(&share)?;
        match key_of(relation) {
            _ if is_whole(&share) => Ok(None),
            None if share.shard == 0 => Ok(None),
            // A client's own COPY comes here from a node that has missed the split.
            Some(key) if context.is_internal => {
                let fields =
                    KeyFields::of(&key, relation, names).ok_or_else(CopyIn::on_another_shard)?;
                self.begin_shard_copy(relation)?;
                Ok(Some((fields, share.slots.clone())))
            }
            _ => Err(CopyIn::on_another_shard()),
        }
    }

    fn run_shard_command(
        &mut self,
        command: &ShardCommand,
        parameters: &Parameters,
        context: &Context,
        rows: &mut dyn RowSink,
    ) -> Result<Complete, SqlError> {
        self.shard_command(command, parameters, context, rows)
    }

    fn migrate(&mut self, statement: &Statement, context: &Context) -> Result<Complete, SqlError> {
        self.change_schema_on_shard(statement, context)
    }

    fn write(
        &mut self,
        statement: &Statement,
        plan: &Plan,
        context: &Context,
        run: RunPlan<'_>,
    ) -> Result<Complete, SqlError> {
        self.write_on_shard(statement, plan, context, run)
    }

    fn copy_statement(&mut self, plan: &Plan) -> Result<String, SqlError> {
        self.capturing_insert(plan)
    }
}
