//! Rebuilds the indexes whose regular expressions an early release evaluated differently.

use super::Executor;
use crate::catalog::regex_indexes::{REINDEX, is_migrated, strings};

impl Executor {
    /// Rebuilds the indexes that use regular expressions.
    ///
    /// # Errors
    /// When the file cannot be written, or a unique index now has duplicates.
    pub fn rebuild_regex_indexes(&self) -> rusqlite::Result<()> {
        let statements = strings(&self.connection, REINDEX)?;
        statements.iter().try_for_each(|statement| self.connection.execute_batch(statement))
    }

    /// Rebuilds those indexes, unless the database records that they are current. That is recorded
    /// only in an upgraded cluster, where no earlier release can become the primary again.
    ///
    /// # Errors
    /// As [`Executor::rebuild_regex_indexes`].
    pub fn migrate_regex_indexes(&self) -> rusqlite::Result<()> {
        if is_migrated(&self.connection)? {
            return Ok(());
        }
        self.rebuild_regex_indexes()?;
        self.connection
            .execute_batch("INSERT INTO _rung_meta (key, value) VALUES ('regex_indexes', 1)")
    }
}
