//! Binding values, stepping through rows and writing them.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::ControlFlow;

use rusqlite::types::{Value, ValueRef};
use rusqlite::{ErrorCode, Statement, StatementStatus};

use super::like_ranges::with_ranges;
use super::{Executor, errors, explain_column};
use crate::analyze::probe::{bind, plan_lines};
use crate::analyze::{Plan, Tag};
use crate::catalog::oids::resolve_names;
use crate::result::{Complete, Formats, Parameters, ResultColumn, RowSink};
use crate::values::{decode_binary, decode_text, encode_binary};
use crate::{Catalog, Context, SqlError, SqlState, TypeUse, system};

/// The buffer for a row is kept from one statement to the next up to this size.
const BUFFER_KEPT: usize = 1 << 20;
/// An execution with more instructions may have had the wrong plan, and can afford more planning.
const SLOW_STEPS: u32 = 20_000;

impl Executor {
    pub(super) fn run(
        &mut self,
        plan: &Plan,
        values: &[Value],
        formats: &Formats,
        context: &Context,
        sink: &mut dyn RowSink,
    ) -> Result<Complete, SqlError> {
        let ranged = with_ranges(&self.connection, plan, values);
        let restricted = plan.top_rows.as_ref().and_then(|it| it.choose(&self.connection, values));
        let (sql, bound) = match (restricted, &ranged) {
            (Some(sql), _) => (sql, values),
            (None, Some((sql, values))) => (sql.as_str(), values.as_slice()),
            (None, None) => (plan.generic.choose(&plan.sql), values),
        };
        let mut buffer = std::mem::take(&mut self.buffer);
        let total_changes = self.connection.total_changes();
        let prepared = self.connection.prepare_cached(sql).map_err(Failure::from);
        let result = prepared.and_then(|mut statement| {
            bind(&mut statement, bound)?;
            let result = self.step(plan, &mut statement, &mut buffer, formats, context, sink);
            // A long read is interrupted and restarted, so even the first one gets the better plan.
            let was_slow = statement.reset_status(StatementStatus::VmStep).cast_unsigned()
                > SLOW_STEPS
                || matches!(&result, Err(Failure::Sqlite(error))
                    if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted));
            // After a slow generic plan, a custom one is the cheaper remedy.
            if let (None, Some(top_rows)) = (restricted, &plan.top_rows)
                && (ranged.is_some() || sql == plan.sql)
            {
                top_rows.record(&self.connection, sql, bound, was_slow);
            }
            if restricted.is_none() && ranged.is_none() {
                plan.generic.record(&self.connection, &statement, &plan.sql, values, was_slow);
            }
            result
        });
        if buffer.capacity() <= BUFFER_KEPT {
            self.buffer = buffer;
        }
        // Frees the rows that a failed statement has collected.
        if plan.acts_on_target {
            self.noted.take_collected();
        }
        match result {
            Ok(complete) if plan.acts_on_target && plan.tag == Tag::Update => {
                self.check_own_actions(plan, total_changes).map(|()| complete)
            }
            Ok(complete) => Ok(complete),
            Err(Failure::Sql(error)) => Err(error),
            Err(Failure::Sqlite(error)) => Err(self.explained(&error, plan, values)),
        }
    }

    fn step(
        &self,
        plan: &Plan,
        statement: &mut Statement<'_>,
        buffer: &mut Vec<u8>,
        formats: &Formats,
        context: &Context,
        sink: &mut dyn RowSink,
    ) -> Result<Complete, Failure> {
        if plan.tag == Tag::Insert || plan.acts_on_target {
            self.noted.clear();
        }
        if plan.tag == Tag::Delete && plan.acts_on_target {
            statement.raw_execute()?;
            let (rows, columns) = (self.noted.take_collected(), formatted(plan, formats)?);
            let mut suspended = !columns.is_empty() && sink.columns(&columns).is_break();
            for row in rows.iter().filter(|_| !columns.is_empty()) {
                if suspended {
                    break;
                }
                write_row(buffer, |at| Ok((&row[at]).into()), &columns, &self.catalog, context)?;
                suspended = sink.row(buffer, columns.len()).is_break();
            }
            return Ok(complete(plan.tag, rows.len() as u64, suspended));
        }
        if plan.columns.is_empty() && plan.tag != Tag::Select {
            if !plan.notes_rows {
                let changed = statement.raw_execute()? as u64;
                return Ok(complete(plan.tag, changed, false));
            }
            let mut rows = statement.raw_query();
            while rows.next()?.is_some() {}
            return Ok(complete(plan.tag, self.connection.changes(), false));
        }
        let columns = formatted(plan, formats)?;
        let mut count = 0;
        let mut rows = statement.raw_query();
        // A write that fails has given nothing to the sink, so it can run again.
        let mut next = rows.next()?;
        let mut suspended = sink.columns(&columns).is_break();
        while let Some(row) = next.filter(|_| !suspended) {
            write_row(buffer, |at| row.get_ref(at), &columns, &self.catalog, context)?;
            count += 1;
            suspended = sink.row(buffer, columns.len()).is_break();
            next = rows.next()?;
        }
        drop(rows);
        if suspended && plan.tag != Tag::Select {
            // All rows were changed before the first was given.
            count = self.connection.changes();
        }
        Ok(complete(plan.tag, count, suspended))
    }

    /// SQLite's own plan, a line for each step.
    pub(super) fn explain_plan(
        &mut self,
        plan: &Plan,
        values: &[Value],
        sink: &mut dyn RowSink,
    ) -> Result<Complete, SqlError> {
        let column = explain_column();
        let (sql, values) = with_ranges(&self.connection, plan, values)
            .unwrap_or_else(|| (plan.sql.clone(), values.to_vec()));
        let lines =
            plan_lines(&self.connection, &sql, &values).map_err(|error| errors::plain(&error))?;
        let mut count = 0;
        if sink.columns(&[column]).is_continue() {
            for line in lines {
                self.buffer.clear();
                write_field(&mut self.buffer, |buffer| {
                    buffer.extend_from_slice(line.as_bytes());
                    Ok(())
                })?;
                count += 1;
                if sink.row(&self.buffer, 1) == ControlFlow::Break(()) {
                    break;
                }
            }
        }
        Ok(Complete { tag: "EXPLAIN".to_owned(), rows: count, ..Complete::default() })
    }
}

/// Why a statement failed.
enum Failure {
    Sql(SqlError),
    Sqlite(rusqlite::Error),
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

impl From<SqlError> for Failure {
    fn from(error: SqlError) -> Self {
        Self::Sql(error)
    }
}

/// The client's values in their stored forms.
pub(super) fn decoded(
    plan: &Plan,
    parameters: &Parameters,
    catalog: &Catalog,
    context: &Context,
) -> Result<Vec<Value>, SqlError> {
    if parameters.values.len() != plan.parameters.len() {
        return Err(SqlError::new(
            SqlState::PROTOCOL_VIOLATION,
            format!(
                "bind message supplies {} parameters, but prepared statement requires {}",
                parameters.values.len(),
                plan.parameters.len()
            ),
        ));
    }
    let mut values = Vec::with_capacity(plan.parameters.len());
    for (index, (bytes, base)) in parameters.values.iter().zip(&plan.parameters).enumerate() {
        let Some(bytes) = bytes else {
            values.push(Value::Null);
            continue;
        };
        let data_type = TypeUse { base: base.clone(), modifier: -1 };
        values.push(match parameters.formats.of(index) {
            0 => resolve_names(decode_text(bytes, &data_type, context)?, base, catalog)?,
            1 => decode_binary(bytes, &data_type)?,
            format => return Err(unknown_format(format)),
        });
    }
    Ok(values)
}

fn unknown_format(format: i16) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("unsupported format code: {format}"))
}

/// The plan's columns with the formats that the client wants.
fn formatted<'p>(plan: &'p Plan, formats: &Formats) -> Result<Cow<'p, [ResultColumn]>, SqlError> {
    let wanted = (0..plan.columns.len()).map(|index| formats.of(index));
    if let Some(format) = wanted.clone().find(|format| !matches!(format, 0 | 1)) {
        return Err(unknown_format(format));
    }
    if wanted.clone().all(|format| format == 0) {
        return Ok(Cow::Borrowed(&plan.columns));
    }
    let columns = plan.columns.iter().zip(wanted);
    Ok(columns.map(|(column, format)| ResultColumn { format, ..column.clone() }).collect())
}

fn write_row<'v>(
    buffer: &mut Vec<u8>,
    field: impl Fn(usize) -> rusqlite::Result<ValueRef<'v>>,
    columns: &[ResultColumn],
    catalog: &Catalog,
    context: &Context,
) -> Result<(), Failure> {
    buffer.clear();
    for (index, column) in columns.iter().enumerate() {
        let value = field(index)?;
        if let ValueRef::Null = value {
            buffer.extend_from_slice(&(-1i32).to_be_bytes());
            continue;
        }
        write_field(buffer, |buffer| match column.format {
            0 => system::encode_with_names(buffer, value, &column.data_type, catalog, context),
            _ => encode_binary(buffer, value, &column.data_type),
        })?;
    }
    Ok(())
}

/// A field: its length, which is known afterwards, and its bytes.
fn write_field(
    buffer: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), SqlError>,
) -> Result<(), SqlError> {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    write(buffer)?;
    let length = i32::try_from(buffer.len() - start - 4).map_err(|_| {
        SqlError::new(SqlState::LIMIT_EXCEEDED, "a value exceeds the maximum message size")
    })?;
    buffer[start..start + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

fn complete(tag: Tag, rows: u64, suspended: bool) -> Complete {
    let mut text = String::with_capacity(16);
    text.push_str(match tag {
        Tag::Select => "SELECT ",
        Tag::Insert => "INSERT 0 ",
        Tag::Update => "UPDATE ",
        Tag::Delete => "DELETE ",
    });
    // Writing to a String cannot fail.
    let _ = write!(text, "{rows}");
    Complete { tag: text, rows, suspended, ..Complete::default() }
}
