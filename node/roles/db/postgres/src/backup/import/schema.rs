//! Detects changes of the source's schema, which logical replication does not carry.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ImportError;
use super::source::{START_AGAIN, Source};
use crate::server::roles::summary;

/// The objects by name.
#[derive(Serialize, Deserialize)]
pub struct Schema(BTreeMap<String, Object>);

#[derive(Serialize, Deserialize)]
struct Object {
    definition: String,
    /// A table's `relfilenode`.
    file: Option<u64>,
    /// Changes whenever the catalog row of a column is written.
    columns: Option<u64>,
}

impl Object {
    /// `ALTER COLUMN ... TYPE ... USING` can rewrite every row and keep the definition. A new file
    /// alone is harmless: `TRUNCATE` is replicated, and `VACUUM FULL` changes no row.
    fn differs(&self, other: &Self) -> bool {
        self.definition != other.definition
            || self.file != other.file && self.columns != other.columns
    }
}

impl Source<'_> {
    pub(super) async fn schema(&mut self) -> Result<Schema, ImportError> {
        let objects = include_str!("schema.sql");
        self.value(&format!("SELECT jsonb_object_agg(name, o) FROM ({objects}) o")).await
    }

    /// Fails if the schema is no longer the one that was copied.
    pub async fn check_schema(&mut self, Schema(old): &Schema) -> Result<(), ImportError> {
        let Schema(new) = self.schema().await?;
        let mut changed: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        changed.retain(|name| old.get(*name).zip(new.get(*name)).is_none_or(|(a, b)| a.differs(b)));
        if changed.is_empty() {
            return Ok(());
        }
        Err(ImportError::refused(
            "the schema of the source has changed",
            summary(changed),
            START_AGAIN,
        ))
    }
}
