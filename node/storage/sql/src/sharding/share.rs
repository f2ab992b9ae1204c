//! What a file has of a database, as it stands in the file.

use rusqlite::{Connection, params};
use serde::{Deserialize, Serialize};

use crate::SqlError;
pub(super) use crate::catalog_store::shard::{meta, sequence_number, set_meta};
use crate::catalog_store::store_error;
use crate::values::slots::SlotSet;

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
