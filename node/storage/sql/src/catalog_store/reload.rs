//! Writes to SQLite's own schema table, and makes connections read it again.

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::store_error;
use crate::SqlError;

/// Makes all connections read the schema and the statistics again.
pub(crate) fn reload(connection: &Connection) -> Result<(), SqlError> {
    let _writable = Writable::new(connection)?;
    let version: i64 = connection
        .pragma_query_value(None, "schema_version", |row| row.get(0))
        .map_err(store_error)?;
    connection.pragma_update(None, "schema_version", version + 1).map_err(store_error)?;
    connection.execute_batch("PRAGMA writable_schema = RESET").map_err(store_error)?;
    // Reads the schema again, with whatever SQLite has against it.
    connection.execute_batch("SELECT 1 FROM sqlite_schema LIMIT 1").map_err(store_error)
}

/// While it lives, the schema table can be written.
pub(crate) struct Writable<'a> {
    connection: &'a Connection,
    was_defensive: bool,
}

impl<'a> Writable<'a> {
    pub fn new(connection: &'a Connection) -> Result<Self, SqlError> {
        let was_defensive =
            connection.db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE).map_err(store_error)?;
        connection
            .set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)
            .map_err(store_error)?;
        let writable = Self { connection, was_defensive };
        connection.execute_batch("PRAGMA writable_schema = ON").map_err(store_error)?;
        Ok(writable)
    }
}

impl Drop for Writable<'_> {
    fn drop(&mut self) {
        // Neither can fail: both set a flag of the connection in memory.
        let _ = self.connection.execute_batch("PRAGMA writable_schema = RESET");
        let _ =
            self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, self.was_defensive);
    }
}
