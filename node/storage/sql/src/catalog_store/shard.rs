//! What a file stores about being a shard.

use rusqlite::{Connection, OptionalExtension, params};

use super::store_error;
use crate::{Catalog, PgType, SqlError, SqlState};

pub(crate) fn meta(connection: &Connection, key: &str) -> Result<Option<i64>, SqlError> {
    connection
        .prepare_cached("SELECT value FROM _rung_meta WHERE key = ?1")
        .and_then(|mut statement| statement.query_row([key], |row| row.get(0)).optional())
        .map_err(store_error)
}

pub(crate) fn set_meta(connection: &Connection, key: &str, value: i64) -> Result<(), SqlError> {
    let set = "INSERT INTO _rung_meta (key, value) VALUES (?1, ?2)
               ON CONFLICT (key) DO UPDATE SET value = excluded.value";
    connection.execute(set, params![key, value]).map(|_| ()).map_err(store_error)
}

/// The number of the shard that a file is, if its database was ever split.
pub(crate) fn shard_number(connection: &Connection) -> Result<Option<u16>, SqlError> {
    Ok(meta(connection, "shard")?.and_then(|number| u16::try_from(number).ok()))
}

/// The number by which a shard's sequences get values of their own.
pub(crate) fn sequence_number(connection: &Connection, shard: u16) -> Result<u16, SqlError> {
    let former = if shard == 0 { 0 } else { meta(connection, "former")?.unwrap_or(0) };
    Ok(shard.saturating_add(u16::try_from(former).unwrap_or(u16::MAX)))
}

/// Notes a change of the schema for the other shards.
pub(crate) fn log_change(connection: &Connection, text: &str) -> Result<(), SqlError> {
    let number = meta(connection, "changes")?.unwrap_or(0) + 1;
    connection
        .execute("INSERT INTO _rung_changes (number, text) VALUES (?1, ?2)", params![number, text])
        .map_err(store_error)?;
    set_meta(connection, "changes", number)
}

/// Moves each sequence of a shard to values that no other shard generates.
pub(crate) fn keep_sequences_apart(
    connection: &Connection,
    catalog: &Catalog,
) -> Result<(), SqlError> {
    let shard = shard_number(connection)?.unwrap_or(0);
    if shard == 0 {
        return Ok(());
    }
    let number = sequence_number(connection, shard)?;
    for sequence in catalog.sequences.values() {
        let first = first_value(number, &sequence.data_type);
        let end = first_value(number - 1, &sequence.data_type);
        if first < end - first {
            let what = format!("\"{}\" has no values left for another shard", sequence.name);
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Give its column a larger type."));
        }
        connection
            .execute(
                "UPDATE _rung_sequences SET last_value = ?2, is_called = rung_restarted(oid)
                 WHERE oid = ?1 AND (last_value < ?2 OR last_value >= ?3)",
                params![sequence.oid, first, end],
            )
            .map_err(store_error)?;
    }
    Ok(())
}

/// Where the values of a sequence begin on a shard: far from those of others, and below
/// what JavaScript can count. Shard 0 goes on as ever.
pub(crate) fn first_value(shard: u16, data_type: &PgType) -> i64 {
    let (end, size) = match data_type {
        PgType::Int2 => (1 << 15, 1 << 9),
        PgType::Int4 => (1 << 31, 1 << 24),
        _ => (1 << 53, 1 << 40),
    };
    end - i64::from(shard) * size
}
