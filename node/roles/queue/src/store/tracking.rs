//! Delivery marks and body sizes.
//!
//! A leader that predates format 8 ignores these tables, so they are stale after its term. Every
//! leader advances `sequence.next`, but only newer ones copy it to `tracking.reserved`. If the
//! two differ, the tables are rebuilt and all existing jobs count as possibly delivered.

use rusqlite::{Connection, OptionalExtension, Result, params};

use super::{QueueRecord, encode, execute, jobs, record};
use crate::job::places;
use crate::marks::Marks;

/// Only queues with `x-max-length-bytes` have a row in `body_bytes`.
const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS tracking(reserved INTEGER, untracked_below INTEGER);
    INSERT INTO tracking SELECT 0, 0 WHERE NOT EXISTS (SELECT 1 FROM tracking);
    CREATE TABLE IF NOT EXISTS delivery_marks(queue INTEGER PRIMARY KEY, marks BLOB);
    CREATE TABLE IF NOT EXISTS body_bytes(queue INTEGER PRIMARY KEY, bytes INTEGER)";

/// Discards stale rows. Returns the sequence number below which deliveries were not tracked.
pub(super) fn open(connection: &Connection, next: i64) -> Result<u64> {
    connection.execute_batch(TABLES)?;
    let sql = "UPDATE tracking SET untracked_below = ?1 WHERE reserved <> ?1";
    if execute(connection, sql, [next])? > 0 {
        connection.execute_batch("DELETE FROM delivery_marks; DELETE FROM body_bytes")?;
    }
    let sql = "SELECT untracked_below FROM tracking";
    connection.query_row(sql, [], |row| row.get(0)).map(i64::cast_unsigned)
}

/// Records that the current sequence reservation belongs to a leader that maintains the tables.
pub(super) fn confirm_reservation(connection: &Connection) -> Result<()> {
    execute(connection, "UPDATE tracking SET reserved = (SELECT next FROM sequence)", []).map(drop)
}

pub(super) fn marks(connection: &Connection, queue: u32) -> Result<Marks> {
    let sql = "SELECT marks FROM delivery_marks WHERE queue = ?1";
    let found = connection.prepare_cached(sql)?.query_row([queue], |row| record(row, 0));
    Ok(found.optional()?.unwrap_or_default())
}

pub(super) fn put_marks(connection: &Connection, queue: u32, marks: &Marks) -> Result<()> {
    let sql = "INSERT OR REPLACE INTO delivery_marks VALUES (?1, ?2)";
    execute(connection, sql, params![queue, encode(marks)?]).map(drop)
}

/// Returns the total body size of a queue with a byte limit, and starts tracking it if necessary.
/// Returns zero for other queues.
pub(super) fn body_bytes(connection: &Connection, queue: u32, of: &QueueRecord) -> Result<i64> {
    if of.deleted || !of.arguments.contains_key("x-max-length-bytes") {
        return Ok(0);
    }
    let sql = "SELECT bytes FROM body_bytes WHERE queue = ?1";
    let found = connection.prepare_cached(sql)?.query_row([queue], |row| row.get(0));
    if let Some(bytes) = found.optional()? {
        return Ok(bytes);
    }
    let bytes = jobs::body_bytes(connection, places(queue))?;
    execute(connection, "INSERT INTO body_bytes VALUES (?1, ?2)", params![queue, bytes])?;
    Ok(bytes)
}

pub(super) fn add_body_bytes(connection: &Connection, queue: u32, change: i64) -> Result<()> {
    let sql = "UPDATE body_bytes SET bytes = bytes + ?2 WHERE queue = ?1";
    execute(connection, sql, params![queue, change]).map(drop)
}

pub(super) fn remove_queue(connection: &Connection, queue: u32) -> Result<()> {
    execute(connection, "DELETE FROM delivery_marks WHERE queue = ?1", [queue])?;
    execute(connection, "DELETE FROM body_bytes WHERE queue = ?1", [queue]).map(drop)
}
