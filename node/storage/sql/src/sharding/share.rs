//! What a file has of a database, as it stands in the file.

use rusqlite::{Connection, OptionalExtension, params};
use serde::{Deserialize, Serialize};

use super::slots::SlotSet;
use crate::SqlError;
use crate::catalog_store::store_error;

const TABLES: &str = "
    CREATE TABLE _rung_slots (first INTEGER PRIMARY KEY, last INTEGER NOT NULL) STRICT;
    CREATE TABLE _rung_parcels (
        first INTEGER PRIMARY KEY, last INTEGER NOT NULL, shard INTEGER NOT NULL,
        data BLOB NOT NULL) STRICT;
    CREATE TABLE _rung_taken (
        shard INTEGER NOT NULL, first INTEGER NOT NULL, version INTEGER NOT NULL,
        PRIMARY KEY (shard, first)) STRICT, WITHOUT ROWID;
    CREATE TABLE _rung_changes (number INTEGER PRIMARY KEY, text TEXT NOT NULL) STRICT;";

/// Stands in a shard's log for the unknown migrations in a schema that it copied from shard 0.
pub(super) const COPIED_SCHEMA: &str = "-- copied schema";

/// The part of a database that one file has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Share {
    pub shard: u16,
    pub slots: SlotSet,
    /// Rises with each change of the slots.
    pub version: i64,
}

/// What a shard says of itself to those who care for it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ShareReport {
    /// Whether the file is a shard at all.
    pub has_begun: bool,
    pub shard: u16,
    /// See [`SlotSet`].
    pub slots: String,
    /// The slots whose rows have left and may not have arrived, with the shard that gets them.
    pub parcels: Vec<(u16, u16, u16)>,
    /// The last change of the schema that it has, counted from the first split on.
    pub changes: i64,
    /// Whether it refuses writes that are not coordinated with the other shards.
    #[serde(default)]
    pub is_upgraded: bool,
}

pub(super) fn meta(connection: &Connection, key: &str) -> Result<Option<i64>, SqlError> {
    connection
        .prepare_cached("SELECT value FROM _rung_meta WHERE key = ?1")
        .and_then(|mut statement| statement.query_row([key], |row| row.get(0)).optional())
        .map_err(store_error)
}

pub(super) fn set_meta(connection: &Connection, key: &str, value: i64) -> Result<(), SqlError> {
    let set = "INSERT INTO _rung_meta (key, value) VALUES (?1, ?2)
               ON CONFLICT (key) DO UPDATE SET value = excluded.value";
    connection.execute(set, params![key, value]).map(|_| ()).map_err(store_error)
}

/// The number of the shard that a file is, if its database was ever split.
pub(crate) fn shard_number(connection: &Connection) -> Result<Option<u16>, SqlError> {
    Ok(meta(connection, "shard")?.and_then(|number| u16::try_from(number).ok()))
}

/// The number by which a shard's sequences get values of their own.
pub(super) fn sequence_number(connection: &Connection, shard: u16) -> Result<u16, SqlError> {
    let former = if shard == 0 { 0 } else { meta(connection, "former")?.unwrap_or(0) };
    Ok(shard.saturating_add(u16::try_from(former).unwrap_or(u16::MAX)))
}

pub(super) fn is_upgraded(connection: &Connection) -> Result<bool, SqlError> {
    Ok(meta(connection, "upgraded")? == Some(1))
}

pub(super) fn upgrade(connection: &Connection) -> Result<(), SqlError> {
    set_meta(connection, "upgraded", 1)
}

/// Gives up all reserved ranges of serial values.
pub(super) fn forget_ranges(connection: &Connection) -> Result<(), SqlError> {
    connection.execute_batch("DELETE FROM _rung_meta WHERE key GLOB 'range/*'").map_err(store_error)
}

/// Makes a file a shard with these slots.
pub(super) fn begin(
    connection: &Connection,
    shard: u16,
    slots: &SlotSet,
    changes: i64,
) -> Result<(), SqlError> {
    connection.execute_batch(TABLES).map_err(store_error)?;
    // A restored backup may have these of its former shard 0.
    forget_ranges(connection)?;
    set_meta(connection, "upgraded", 0)?;
    set_meta(connection, "shard", i64::from(shard))?;
    set_meta(connection, "changes", changes)?;
    if shard != 0 {
        retain_migration(connection, changes, COPIED_SCHEMA)?;
    }
    save(connection, slots)
}

pub(super) fn save(connection: &Connection, slots: &SlotSet) -> Result<(), SqlError> {
    connection.execute("DELETE FROM _rung_slots", []).map_err(store_error)?;
    for (first, last) in slots.ranges() {
        let insert = "INSERT INTO _rung_slots (first, last) VALUES (?1, ?2)";
        connection.execute(insert, params![first, last]).map_err(store_error)?;
    }
    let version = meta(connection, "slots")?.unwrap_or(0);
    set_meta(connection, "slots", version + 1)
}

/// The share as the transaction sees it; `known` if it is still that.
pub(crate) fn load(
    connection: &Connection,
    shard: u16,
    known: Option<&Share>,
) -> Result<Option<Share>, SqlError> {
    let version = meta(connection, "slots")?.unwrap_or(0);
    if known.is_some_and(|known| known.version == version) {
        return Ok(None);
    }
    let mut statement =
        connection.prepare_cached("SELECT first, last FROM _rung_slots").map_err(store_error)?;
    let mut slots = SlotSet::default();
    let mut rows = statement.query([]).map_err(store_error)?;
    while let Some(row) = rows.next().map_err(store_error)? {
        slots.insert(row.get(0).map_err(store_error)?, row.get(1).map_err(store_error)?);
    }
    Ok(Some(Share { shard, slots, version }))
}

pub(super) fn report(connection: &Connection, share: &Share) -> Result<ShareReport, SqlError> {
    let mut statement = connection
        .prepare_cached("SELECT first, last, shard FROM _rung_parcels")
        .map_err(store_error)?;
    let parcels = statement
        .query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))
        .and_then(Iterator::collect)
        .map_err(store_error)?;
    Ok(ShareReport {
        has_begun: true,
        shard: share.shard,
        slots: share.slots.to_string(),
        parcels,
        changes: meta(connection, "changes")?.unwrap_or(0),
        is_upgraded: is_upgraded(connection)?,
    })
}

/// The position of the newest entry in a shard's log that is SQL rather than rows, or 0.
pub(super) fn last_migration(connection: &Connection) -> Result<i64, SqlError> {
    let query = "SELECT coalesce(max(number), 0) FROM _rung_changes WHERE text NOT GLOB '{*'";
    connection.query_row(query, [], |row| row.get(0)).map_err(store_error)
}

/// Makes a migration the only entry in the log of a shard other than shard 0.
pub(super) fn retain_migration(
    connection: &Connection,
    number: i64,
    text: &str,
) -> Result<(), SqlError> {
    connection.execute("DELETE FROM _rung_changes", []).map_err(store_error)?;
    let insert = "INSERT INTO _rung_changes (number, text) VALUES (?1, ?2)";
    connection.execute(insert, params![number, text]).map(drop).map_err(store_error)
}

/// Notes a change of the schema for the other shards.
pub(crate) fn log_change(connection: &Connection, text: &str) -> Result<(), SqlError> {
    let number = meta(connection, "changes")?.unwrap_or(0) + 1;
    connection
        .execute("INSERT INTO _rung_changes (number, text) VALUES (?1, ?2)", params![number, text])
        .map_err(store_error)?;
    set_meta(connection, "changes", number)
}
