//! Detects changes of the source's schema, which logical replication does not carry.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::source::{START_AGAIN, Source};
use super::{ImportError, Target};
use crate::server::roles::summary;

/// The column with the source's schema at the time of the dump. PostgreSQL chose its name.
const COPIED_SCHEMA: &str = "convert_from";

/// The objects by name.
#[derive(Serialize, Deserialize)]
pub struct Schema(BTreeMap<String, Object>);

/// The default differs from every real object.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Object {
    definition: String,
    /// A table's `relfilenode`.
    file: Option<u64>,
    /// Changes whenever the catalog row of a column is written.
    columns: Option<u64>,
    /// Whether older rows lack a column that was added with a default.
    has_missing: bool,
}

impl Object {
    /// `ALTER COLUMN ... TYPE ... USING` can rewrite every row and keep the definition. A new file
    /// alone is harmless: `TRUNCATE` is replicated, and `VACUUM FULL` changes no row.
    fn is_rewritten(&self, new: &Self) -> bool {
        self.file != new.file && self.columns != new.columns
    }

    /// `VACUUM FULL` stores missing values, which looks like a rewrite. There, only the
    /// comparison of the rows can decide.
    fn differs(&self, new: &Self) -> bool {
        self.definition != new.definition || self.is_rewritten(new) && !self.has_missing
    }
}

impl Schema {
    pub(super) fn has_rewritten(&self, old: &Self, table: &str) -> bool {
        old.0.get(table).zip(self.0.get(table)).is_some_and(|(old, new)| old.is_rewritten(new))
    }

    fn changes(&self, Self(new): &Self) -> BTreeSet<String> {
        let differs = |name: &&String| {
            self.0.get(*name).zip(new.get(*name)).is_none_or(|(a, b)| a.differs(b))
        };
        self.0.keys().chain(new.keys()).filter(differs).cloned().collect()
    }
}

impl Source<'_> {
    pub(super) async fn schema(&mut self) -> Result<Schema, ImportError> {
        let objects = include_str!("schema.sql");
        self.value(&format!("SELECT jsonb_object_agg(name, o) FROM ({objects}) o")).await
    }
}

impl Target<'_> {
    /// Returns the source's schema, unless it has ever differed from the one that was copied.
    /// Reverting a change does not help, because rows may have reached the wrong table meanwhile.
    pub async fn check_schema(&self, source: &mut Source<'_>) -> Result<Schema, ImportError> {
        let mut copied: Schema = self.stored(COPIED_SCHEMA).await?;
        let mut current = source.schema().await?;
        // Names are not read in the query's snapshot, so REINDEX CONCURRENTLY can mislead one query.
        if !copied.changes(&current).is_empty() {
            current = source.schema().await?;
        }
        let changed = copied.changes(&current);
        if changed.is_empty() {
            return Ok(current);
        }
        copied.0.extend(changed.iter().map(|name| (name.clone(), Object::default())));
        self.store(COPIED_SCHEMA, &copied).await?;
        let what = "the schema of the source has changed";
        Err(ImportError::refused(what, summary(&changed), START_AGAIN))
    }
}
