//! `COPY ... FROM STDIN`: data in pieces becomes rows.

use std::sync::Arc;

use super::copy_records::Records;
use super::copy_split::KeyFields;
use super::{Executor, ShardHook, errors};
use crate::analyze::{Plan, quoted};
use crate::catalog::missing_relation;
use crate::catalog::oids::resolve_names;
use crate::context::Context;
use crate::result::Complete;
use crate::statement::{CopyCommand, CopyFormat, CopySource};
use crate::values::slots::SlotSet;
use crate::{SqlError, SqlState};

/// A COPY in progress. It belongs to the transaction in which it began.
pub struct CopyIn {
    records: Records,
    plan: Arc<Plan>,
    rows: u64,
    /// A deferred foreign key was already violated when it began.
    was_violated: bool,
    /// On a shard, every row must belong to one of its slots.
    shard: Option<(KeyFields, SlotSet)>,
}

impl CopyIn {
    /// How many columns the client sends, for `CopyInResponse`.
    pub fn columns(&self) -> usize {
        self.records.names.len()
    }

    pub fn format(&self) -> CopyFormat {
        self.records.format()
    }

    pub(crate) fn on_another_shard() -> SqlError {
        SqlError::new(SqlState::ROWS_ELSEWHERE, "the rows of the COPY belong to another shard")
    }
}

/// Executes an INSERT that may have a RETURNING clause.
fn run_to_end(statement: &mut rusqlite::Statement<'_>) -> rusqlite::Result<()> {
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    Ok(())
}

impl Executor {
    /// Begins a `COPY ... FROM STDIN`.
    ///
    /// # Errors
    /// 42P01, 42703 and others if there is no such table or column.
    pub fn copy_in(
        &mut self,
        command: &CopyCommand,
        context: &Context,
    ) -> Result<CopyIn, SqlError> {
        let CopySource::Table { schema, table, columns } = &command.source else {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "COPY FROM needs a table"));
        };
        let catalog = self.catalog()?;
        super::refuse_if_moved(&catalog)?;
        let relation = catalog.relations.get(table).ok_or_else(|| missing_relation(table))?;
        let records = Records::new(command, relation, columns)?;
        let schema =
            schema.as_ref().map_or_else(String::new, |schema| format!("{}.", quoted(schema)));
        let list: Vec<String> = records.names.iter().map(|name| quoted(name)).collect();
        let places: Vec<String> = (1..=list.len()).map(|number| format!("${number}")).collect();
        // Identity columns take the values of COPY, as in PostgreSQL.
        let (list, places) = (list.join(", "), places.join(", "));
        let values = match list.is_empty() {
            true => "DEFAULT VALUES".to_owned(),
            false => format!("({list}) OVERRIDING SYSTEM VALUE VALUES ({places})"),
        };
        let text = format!("INSERT INTO {schema}{} {values}", quoted(table));
        let statement = crate::parse(&text)?.remove(0);
        let known: Vec<_> = records.types.iter().map(|one| Some(one.base.clone())).collect();
        let plan = self.plan(&statement, &known, context)?;
        let shard = self.admit_copy(relation, &records.names, context)?;
        Ok(CopyIn {
            records,
            plan,
            rows: 0,
            was_violated: self.deferred_violation().is_some(),
            shard,
        })
    }

    /// Takes a piece of the data and inserts the rows that it completes. After an error
    /// the rows before it are there: the transaction must be rolled back.
    ///
    /// # Errors
    /// As those of INSERT, and 22P04 for data that is not in the format; the detail has
    /// the line.
    pub fn copy_data(
        &mut self,
        copy: &mut CopyIn,
        data: &[u8],
        context: &Context,
    ) -> Result<(), SqlError> {
        copy.records.push(data);
        self.copy_pending(copy, false, context)
    }

    /// All data has come.
    pub fn copy_end(&mut self, mut copy: CopyIn, context: &Context) -> Result<Complete, SqlError> {
        self.copy_pending(&mut copy, true, context)?;
        self.check_immediate(&copy.plan, &[], copy.was_violated, context)?;
        let effects = std::mem::take(&mut self.context.lock().effects);
        Ok(Complete {
            tag: format!("COPY {}", copy.rows),
            rows: copy.rows,
            effects,
            ..Complete::default()
        })
    }

    fn copy_pending(
        &mut self,
        copy: &mut CopyIn,
        at_end: bool,
        context: &Context,
    ) -> Result<(), SqlError> {
        self.writes_anything();
        let effects = std::mem::take(&mut self.context.lock().effects);
        self.context.set(context);
        self.context.lock().effects = effects;
        let sql = match copy.shard {
            Some(_) => self.copy_statement(&copy.plan)?,
            None => copy.plan.sql.clone(),
        };
        let prepared = self.connection.prepare_cached(&sql);
        let mut statement = prepared.map_err(|error| errors::plain(&error))?;
        let records = &mut copy.records;
        while let Some(fields) = records.next_record(at_end)? {
            let values = records.values(&fields, context)?.into_iter().zip(&copy.plan.parameters);
            let values = values.map(|(value, base)| resolve_names(value, base, &self.catalog));
            let values = values.collect::<Result<Vec<_>, _>>()?;
            if let Some((key, slots)) = &copy.shard {
                let slot = key.slot(&fields, records.format(), context);
                if !slots.contains(slot.map_err(|error| records.located(error, None))?) {
                    return Err(CopyIn::on_another_shard());
                }
            }
            crate::analyze::probe::bind(&mut statement, &values)
                .map_err(|error| errors::plain(&error))?;
            if let Err(error) = run_to_end(&mut statement) {
                let error = self.explained(&error, &copy.plan, &values);
                return Err(records.located(error, None));
            }
            copy.rows += 1;
        }
        Ok(())
    }
}
