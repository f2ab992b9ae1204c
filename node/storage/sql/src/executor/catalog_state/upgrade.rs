//! Upgrades the tables and views that earlier releases created.

use crate::{Catalog, Executor, SqlError, schema};

impl Executor {
    /// While set, new tables compare `jsonb` and arrays by their bytes, as earlier releases expect.
    /// Their collations need cluster format 22.
    pub fn set_omits_collations(&mut self, omits: bool) {
        self.omits_collations = omits;
    }

    /// Translates outdated relations again, and rebuilds the indexes that this affects. It must run
    /// in a transaction. Returns the relations that stay as they were, with the reason, or `None`
    /// while [`Executor::set_omits_collations`] is set.
    ///
    /// # Errors
    /// When the transaction was rolled back.
    pub fn upgrade_relations(&mut self) -> Result<Option<Vec<(String, SqlError)>>, SqlError> {
        if self.omits_collations {
            return Ok(None);
        }
        let (before, mut failures) = (self.catalog()?, Vec::new());
        let mut catalog = Catalog::clone(&before);
        for relation in before.relations.values().filter(|it| !it.row_format.has_collations) {
            self.schema_changed();
            self.system.given.discard_after(catalog.version);
            match schema::upgrade(&self.connection, &catalog, relation) {
                Ok(after) => catalog = after,
                Err(error) if self.connection.is_autocommit() => return Err(error),
                Err(error) => failures.push((relation.name.clone(), error)),
            }
        }
        Ok(Some(failures))
    }
}
