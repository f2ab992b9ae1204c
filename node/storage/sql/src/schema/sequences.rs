//! `CREATE SEQUENCE`, and the sequences of serial and identity columns.

use rusqlite::params;

use super::change::{Change, missing_column, missing_relation};
use super::names;
use crate::catalog_store::begin_generation;
pub(super) use crate::statement::SequenceOptions as Options;
use crate::{PgType, Sequence, SqlError, SqlState};

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}

/// `CREATE SEQUENCE`.
pub(super) fn create(
    change: &mut Change<'_>,
    name: &str,
    if_not_exists: bool,
    options: &Options,
) -> Result<(), SqlError> {
    if if_not_exists && names::taken(&change.after, name) == Some(name) {
        return Ok(());
    }
    names::check_new(&change.after, name)?;
    add(change, name.to_owned(), options)
}

/// Adds a sequence of a name that is free.
pub(super) fn add(
    change: &mut Change<'_>,
    name: String,
    options: &Options,
) -> Result<(), SqlError> {
    let blank = Sequence {
        oid: change.oid()?,
        name,
        data_type: PgType::Int8,
        start: 0,
        increment: 1,
        minimum: 0,
        maximum: 0,
        cycle: false,
        owned_by: None,
    };
    let sequence = with_options(change, blank, options, true)?;
    change.put_sequence(sequence);
    Ok(())
}

/// The sequence with what the options say, and the defaults for the rest if `is_new`.
fn with_options(
    change: &Change<'_>,
    mut sequence: Sequence,
    options: &Options,
    is_new: bool,
) -> Result<Sequence, SqlError> {
    let retyped = options.data_type.as_ref().is_some_and(|new| *new != sequence.data_type);
    if let Some(data_type) = &options.data_type {
        sequence.data_type = data_type.clone();
    }
    let (lowest, highest) = match sequence.data_type {
        PgType::Int2 => (i64::from(i16::MIN), i64::from(i16::MAX)),
        PgType::Int4 => (i64::from(i32::MIN), i64::from(i32::MAX)),
        PgType::Int8 => (i64::MIN, i64::MAX),
        _ => return Err(invalid("sequence type must be smallint, integer, or bigint")),
    };
    sequence.increment = options.increment.unwrap_or(sequence.increment);
    if sequence.increment == 0 {
        return Err(invalid("INCREMENT must not be zero"));
    }
    let ascends = sequence.increment > 0;
    if is_new || retyped || options.minimum.is_some() {
        let default = if ascends { 1 } else { lowest };
        sequence.minimum = options.minimum.flatten().unwrap_or(default);
    }
    if is_new || retyped || options.maximum.is_some() {
        let default = if ascends { highest } else { -1 };
        sequence.maximum = options.maximum.flatten().unwrap_or(default);
    }
    let (minimum, maximum) = (sequence.minimum, sequence.maximum);
    if minimum < lowest || maximum > highest {
        let name = sequence.data_type.name();
        return Err(invalid(format!(
            "limits {minimum} and {maximum} are out of range for sequence data type {name}"
        )));
    }
    if minimum >= maximum {
        return Err(invalid(format!(
            "MINVALUE ({minimum}) must be less than MAXVALUE ({maximum})"
        )));
    }
    if is_new || options.start.is_some() {
        sequence.start = options.start.unwrap_or(if ascends { minimum } else { maximum });
    }
    check_within("START", sequence.start, &sequence)?;
    sequence.cycle = options.cycle.unwrap_or(sequence.cycle);
    if let Some(owner) = &options.owned_by {
        if let Some((table, column)) = owner {
            let relation =
                change.after.relations.get(table).ok_or_else(|| missing_relation(table))?;
            relation.column(column).ok_or_else(|| missing_column(column, table))?;
        }
        sequence.owned_by = owner.clone();
    }
    Ok(sequence)
}

fn check_within(what: &str, value: i64, sequence: &Sequence) -> Result<(), SqlError> {
    if value < sequence.minimum {
        let minimum = sequence.minimum;
        return Err(invalid(format!(
            "{what} value ({value}) cannot be less than MINVALUE ({minimum})"
        )));
    }
    if value > sequence.maximum {
        let maximum = sequence.maximum;
        return Err(invalid(format!(
            "{what} value ({value}) cannot be greater than MAXVALUE ({maximum})"
        )));
    }
    Ok(())
}

/// `ALTER SEQUENCE ... options`.
pub(super) fn alter(
    change: &mut Change<'_>,
    name: &str,
    options: &Options,
) -> Result<(), SqlError> {
    let sequence = change.after.sequences.get(name).ok_or_else(|| missing_relation(name))?;
    let sequence = with_options(change, (**sequence).clone(), options, false)?;
    if let Some(restart) = options.restart {
        let value = restart.unwrap_or(sequence.start);
        check_within("RESTART", value, &sequence)?;
        set_value(change, sequence.oid, value)?;
    } else if options.increment.is_some() {
        begin_generation(change.connection, sequence.oid, false)?;
    }
    change.put_sequence(sequence);
    Ok(())
}

/// The next value will be `value`.
pub(super) fn set_value(change: &Change<'_>, oid: u32, value: i64) -> Result<(), SqlError> {
    begin_generation(change.connection, oid, true)?;
    change
        .connection
        .prepare_cached("UPDATE _rung_sequences SET last_value = ?2, is_called = 0 WHERE oid = ?1")
        .and_then(|mut statement| statement.execute(params![oid, value]))
        .map(|_| ())
        .map_err(crate::catalog_store::store_error)
}

/// The sequence for a serial or identity column; gives its name.
pub(super) fn add_owned(
    change: &mut Change<'_>,
    table: &str,
    column: &str,
    data_type: &PgType,
    options: &Options,
) -> Result<String, SqlError> {
    let name = match &options.name {
        Some(name) => {
            names::check_new(&change.after, name)?;
            name.clone()
        }
        None => names::choose(table, column, "seq", |name| change.is_taken(name)),
    };
    let options = Options { data_type: Some(data_type.clone()), owned_by: None, ..options.clone() };
    add(change, name.clone(), &options)?;
    // The table may be new, so the owner is not looked for.
    if let Some(sequence) = change.after.sequences.get_mut(&name) {
        std::sync::Arc::make_mut(sequence).owned_by = Some((table.to_owned(), column.to_owned()));
    }
    Ok(name)
}

/// The default expression of a serial column.
pub(super) fn nextval_text(sequence: &str) -> String {
    let quoted = names::quote_if_needed(sequence).replace('\'', "''");
    format!("nextval('{quoted}'::regclass)")
}
