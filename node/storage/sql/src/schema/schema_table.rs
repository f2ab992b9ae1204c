//! Texts in SQLite's own schema table.
//!
//! SQLite documents writing them for changes that ALTER TABLE does not know and that
//! leave the rows as they are. The schema is read again in the same transaction, so a
//! text that SQLite does not accept is an error here and undone with the statement.

use rusqlite::{Connection, params};

use crate::catalog_store::reload::Writable;
pub(super) use crate::catalog_store::reload::reload;
use crate::catalog_store::store_error;
use crate::{SqlError, SqlState};

/// A table or index that gets a text, and perhaps another name.
pub(super) struct Entry {
    pub kind: &'static str,
    pub old_name: String,
    pub name: String,
    /// The table that it belongs to; itself for a table.
    pub table: String,
    pub text: String,
}

/// Writes all entries that differ. Names may be exchanged among them.
pub(super) fn rewrite(connection: &Connection, entries: &[Entry]) -> Result<(), SqlError> {
    let mut changes = Vec::new();
    for entry in entries {
        let (row, text): (i64, String) = connection
            .prepare_cached("SELECT rowid, sql FROM sqlite_schema WHERE type = ?1 AND name = ?2")
            .and_then(|mut statement| {
                statement.query_row(params![entry.kind, entry.old_name], |row| {
                    Ok((row.get(0)?, row.get(1)?))
                })
            })
            .map_err(|error| {
                let name = &entry.old_name;
                SqlError::new(
                    SqlState::DATA_CORRUPTED,
                    format!("\"{name}\" of the catalog is not in the database: {error}"),
                )
            })?;
        if text != entry.text || entry.name != entry.old_name {
            changes.push((row, entry));
        }
    }
    if changes.is_empty() {
        return Ok(());
    }
    let _writable = Writable::new(connection)?;
    for (row, entry) in changes {
        connection
            .prepare_cached(
                "UPDATE sqlite_schema SET name = ?2, tbl_name = ?3, sql = ?4 WHERE rowid = ?1",
            )
            .and_then(|mut statement| {
                statement.execute(params![row, entry.name, entry.table, entry.text])
            })
            .map_err(store_error)?;
    }
    reload(connection)
}
