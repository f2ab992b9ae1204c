//! Foreign key actions that reach the table which the statement itself changes.
//!
//! PostgreSQL changes all of a statement's rows before it runs any action. SQLite runs the actions
//! after each row, so an action can delete or change a row before the statement gets to it.

use std::collections::BTreeSet;

use super::Executor;
use crate::analyze::{Plan, Tag};
use crate::{Catalog, ConstraintKind, SqlError};

impl Executor {
    /// Refuses an `UPDATE` of several rows if an action may have changed its result.
    /// `total_changes` is the connection's count from before the statement.
    pub(super) fn check_own_actions(
        &self,
        plan: &Plan,
        total_changes: u64,
    ) -> Result<(), SqlError> {
        let (targets, changed) = (self.noted.len() as u64, self.connection.changes());
        let has_acted = self.connection.total_changes() - total_changes > changed;
        if targets > 1 && has_acted && (changed < targets || !plan.columns.is_empty()) {
            return Err(SqlError::not_supported(
                "this UPDATE of several keys that cascade to their own table",
                "Update one row at a time, or omit RETURNING.",
            ));
        }
        Ok(())
    }
}

/// Whether a `DELETE` can itself remove the rows that a `RESTRICT` key protects, and always does
/// so before PostgreSQL would check the key. PostgreSQL cascades one level at a time.
pub(super) fn may_satisfy_restrict(plan: &Plan, catalog: &Catalog) -> bool {
    let children = |parents: &BTreeSet<&str>, action: &str| -> BTreeSet<&str> {
        let refers = |kind: &ConstraintKind| {
            matches!(kind, ConstraintKind::ForeignKey { table, on_delete, .. }
                if on_delete == action && parents.contains(table.as_str()))
        };
        let tables = catalog.relations.values();
        let tables = tables.filter(|it| it.constraints.iter().any(|key| refers(&key.kind)));
        tables.map(|it| it.name.as_str()).collect()
    };
    let Some(target) = plan.target.as_ref().filter(|_| plan.tag == Tag::Delete) else {
        return false;
    };
    let mut level = BTreeSet::from([target.name.as_str()]);
    let (mut deleted, mut checked) = (BTreeSet::new(), BTreeSet::new());
    // A cycle never ends. These levels suffice to reach each table, and to return to it.
    for _ in 0..2 * catalog.relations.len() {
        checked.extend(children(&level, "RESTRICT"));
        deleted.extend(level.iter().copied());
        level = children(&level, "CASCADE");
        if !level.is_disjoint(&checked) {
            return false;
        }
        if level.is_empty() {
            break;
        }
    }
    !deleted.is_disjoint(&checked)
}
