//! The unique values that a COPY writes on a shard.

use std::collections::BTreeMap;

use super::UniqueValues;
use crate::analyze::Plan;
use crate::catalog::shard_keys::check_foreign_keys_of;
use crate::{Executor, Relation, SqlError};

impl Executor {
    /// Refuses a table whose foreign keys this shard cannot check, and drops the values that an
    /// aborted COPY has left.
    pub(crate) fn begin_shard_copy(&mut self, table: &Relation) -> Result<(), SqlError> {
        self.take_captured();
        check_foreign_keys_of(table, &*self.catalog()?)
    }

    /// The INSERT of a COPY, extended to capture values that other shards may have. It is valid
    /// until the shard releases a reserved range.
    pub(crate) fn capturing_insert(&mut self, plan: &Plan) -> Result<String, SqlError> {
        let Some(table) = &plan.target else { return Ok(plan.sql.clone()) };
        let rules = self.rules_of(table)?;
        let keys: Vec<_> = rules.unique_keys.iter().map(|key| &**key).collect();
        Ok(self.with_capture(plan, &keys)?.sql)
    }

    pub(super) fn copied_values(&self) -> Vec<UniqueValues> {
        let mut by_key: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for (oid, value) in self.take_captured() {
            by_key.entry(oid).or_default().push(value);
        }
        let unique = |(oid, values)| UniqueValues { oid, is_arbiter: false, values };
        by_key.into_iter().map(unique).collect()
    }
}
