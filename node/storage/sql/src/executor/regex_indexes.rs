//! Releases up to 0.3.0 matched some regular expressions differently, so their indexes on such
//! expressions can hold outdated entries.

use super::Executor;

impl Executor {
    /// Rebuilds the indexes that use regular expressions, and returns whether there are any.
    ///
    /// # Errors
    /// When the file cannot be written, or a unique index now has duplicates.
    pub fn rebuild_regex_indexes(&self) -> rusqlite::Result<bool> {
        let query = r#"SELECT printf('REINDEX main."%w"', name) FROM sqlite_schema
            WHERE type = 'index' AND instr(sql, 'rung_regexp')"#;
        let statements: Vec<String> = self
            .connection
            .prepare(query)?
            .query_map([], |row| row.get(0))?
            .collect::<Result<_, _>>()?;
        statements.iter().try_for_each(|statement| self.connection.execute_batch(statement))?;
        Ok(!statements.is_empty())
    }

    /// Rebuilds those indexes, unless the database records that this was done.
    ///
    /// # Errors
    /// As [`Executor::rebuild_regex_indexes`].
    pub fn migrate_regex_indexes(&self) -> rusqlite::Result<()> {
        let is_done = "SELECT 1 FROM _rung_meta WHERE key = 'regex_indexes'";
        if !self.connection.prepare(is_done)?.exists([])? && self.rebuild_regex_indexes()? {
            let record = "INSERT INTO _rung_meta (key, value) VALUES ('regex_indexes', 1)";
            self.connection.execute_batch(record)?;
        }
        Ok(())
    }
}
