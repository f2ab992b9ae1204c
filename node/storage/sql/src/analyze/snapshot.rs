//! Makes the subqueries of a write see the tables as they were before the statement.
//!
//! SQLite evaluates `RETURNING` and `ON CONFLICT DO UPDATE` row by row, after it has changed
//! earlier rows. If such a clause reads data that the statement changes, it reads a *snapshot*
//! instead: a materialized common table expression that is filled before the first change.

use std::collections::BTreeSet;

use sqlparser::ast::{Assignment, AssignmentTarget, Query, Visit};

use super::Analyzer;
use super::expression::quoted;
use super::insert::row_key;
use super::query::QueryText;
use super::scope::{Scope, folded};
use crate::catalog::mentions::reached;
use crate::parse::parse_query;
use crate::{ConstraintKind, Relation, SqlError, TypeUse};

/// The snapshot state of one statement.
#[derive(Default)]
pub(super) struct Snapshots {
    /// Tables and their changed columns. `None` stands for inserted or deleted rows.
    changes: BTreeSet<(String, Option<String>)>,
    /// The relations that the statement's `WITH` clause reads.
    with_reads: Vec<String>,
    /// SQLite's names of the queries in that clause.
    with_names: Vec<String>,
    /// The statement's only change is one new row.
    pub inserts_one_row: bool,
    /// A foreign key action can change rows of the statement's own table.
    pub acts_on_target: bool,
    /// The number of references to changed data that have been translated.
    pub changed_reads: usize,
    mode: Mode,
    /// Changed tables that the current clause reads, with their aliases.
    pending: Vec<(Relation, String)>,
    definitions: Vec<String>,
    /// The names of the definitions that must be filled before the first change.
    materialized: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Mode {
    /// SQLite evaluates the current clause before it changes a row.
    #[default]
    BeforeChanges,
    AfterChanges,
    /// Inside a correlated subquery of a clause that is evaluated after changes.
    Correlated,
}

impl Snapshots {
    fn changes_table(&self, name: &str) -> bool {
        self.changes.iter().any(|(table, _)| table == name)
    }

    fn has_change(&self, table: &str, column: Option<&String>) -> bool {
        self.changes.contains(&(table.to_owned(), column.cloned()))
    }

    /// Defines a snapshot and returns its name.
    pub fn materialize(&mut self, alias: &str, query: &str) -> String {
        let name = snapshot_name(alias);
        self.definitions.push(format!("{name} AS MATERIALIZED ({query})"));
        self.materialized.push(name.clone());
        name
    }

    /// Defines a snapshot that a correlated subquery searches once per row, and returns its name.
    fn materialize_indexed(&mut self, alias: &str, query: &str) -> String {
        let (name, rows) =
            (snapshot_name(alias), self.materialize(&format!("{alias}_rows"), query));
        // SQLite expects these clauses to run once, and would scan the snapshot. It overestimates
        // this one-row series, and therefore builds an automatic index.
        let joined = format!("SELECT {rows}.* FROM rung_series(1, 1, 1) CROSS JOIN {rows}");
        self.definitions.push(format!("{name} AS NOT MATERIALIZED ({joined})"));
        name
    }

    /// Defines the snapshot of a table, with only the columns that `clause` uses.
    fn define_table(&mut self, table: &Relation, alias: &str, clause: &str) {
        let names = table.columns.iter().map(|column| &column.name);
        let used: Vec<&String> =
            names.filter(|name| clause.contains(&format!("{alias}.{}", quoted(name)))).collect();
        let list: String = used.iter().map(|name| format!("{}, ", quoted(name))).collect();
        let query = format!("SELECT {list}NULL FROM {}", quoted(&table.name));
        if used.into_iter().map(Some).chain([None]).any(|it| self.has_change(&table.name, it)) {
            self.materialize_indexed(alias, &query);
        } else {
            let name = snapshot_name(alias);
            self.definitions.push(format!("{name} AS NOT MATERIALIZED ({query})"));
        }
    }

    pub fn need_filling(&self) -> bool {
        !self.materialized.is_empty()
    }

    /// The statement's `WHERE` clause. Evaluating it also fills the snapshots.
    pub fn where_clause(&self, condition: Option<String>) -> String {
        let fills = self.materialized.iter().map(|it| format!("(SELECT count(*) FROM {it}) >= 0"));
        let terms: Vec<String> =
            condition.iter().map(|it| format!("({it})")).chain(fills).collect();
        if terms.is_empty() { String::new() } else { format!(" WHERE {}", terms.join(" AND ")) }
    }

    /// Appends the snapshots to the statement's own `WITH` clause, which may be empty.
    pub fn with_clause(&self, own: String) -> String {
        match (own.is_empty(), self.definitions.join(", ")) {
            (_, definitions) if definitions.is_empty() => own,
            (true, definitions) => format!("WITH {definitions} "),
            (false, definitions) => format!("{own}, {definitions} "),
        }
    }
}

/// Users cannot create relations with this prefix.
fn snapshot_name(alias: &str) -> String {
    format!("_rung_before_{alias}")
}

impl Analyzer<'_> {
    /// Records the statement's `WITH` clause, which has just been translated.
    pub(super) fn record_with(&mut self, with: &impl Visit) {
        let reads = reached(with, self.catalog).into_iter();
        self.snapshots.with_reads = reads.map(|it| it.name.clone()).collect();
        self.snapshots.with_names =
            self.named_queries.iter().map(|it| it.sql_name.clone()).collect();
    }

    pub(super) fn record_insert(&mut self, table: &Relation) {
        self.snapshots.changes.insert((table.name.clone(), None));
    }

    pub(super) fn record_delete(&mut self, table: &Relation) {
        self.record_change(table, None);
    }

    pub(super) fn record_update(&mut self, table: &Relation, assignments: &[Assignment]) {
        let names = assignments.iter().flat_map(|assignment| match &assignment.target {
            AssignmentTarget::ColumnName(name) => std::slice::from_ref(name),
            AssignmentTarget::Tuple(names) => names,
        });
        for name in names.filter_map(|name| name.0.first()?.as_ident()) {
            self.record_change(table, Some(&folded(name)));
        }
    }

    /// Records an updated column or deleted rows, and their effects on generated columns and,
    /// through foreign key actions, on other rows.
    fn record_change(&mut self, table: &Relation, column: Option<&String>) {
        let (target, mut queue) = (&table.name, vec![(table, column)]);
        while let Some((changed, column)) = queue.pop() {
            if !self.snapshots.changes.insert((changed.name.clone(), column.cloned())) {
                continue;
            }
            let generated = changed.columns.iter().filter(|it| it.generated);
            queue.extend(generated.map(|it| (changed, Some(&it.name))));
            let relations = self.catalog.relations.values();
            let keys = relations.flat_map(|it| it.constraints.iter().map(move |key| (&**it, key)));
            for (child, key) in keys {
                let ConstraintKind::ForeignKey { table, columns, on_update, on_delete, .. } =
                    &key.kind
                else {
                    continue;
                };
                if *table != changed.name || column.is_some_and(|it| !columns.contains(it)) {
                    continue;
                }
                match column.map_or(on_delete, |_| on_update).as_str() {
                    "NO ACTION" | "RESTRICT" => continue,
                    "CASCADE" if column.is_none() => queue.push((child, None)),
                    _ => queue.extend(key.columns.iter().map(|name| (child, Some(name)))),
                }
                self.snapshots.acts_on_target |= child.name == *target;
            }
        }
    }

    /// Translates a clause that SQLite evaluates after it has changed rows.
    pub(super) fn after_changes(
        &mut self,
        translate: impl FnOnce(&mut Self) -> Result<String, SqlError>,
    ) -> Result<String, SqlError> {
        let clause = self.in_mode(Mode::AfterChanges, translate)?;
        for (table, alias) in std::mem::take(&mut self.snapshots.pending) {
            self.snapshots.define_table(&table, &alias, &clause);
        }
        Ok(clause)
    }

    fn in_mode<T>(&mut self, mode: Mode, translate: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.snapshots.mode, mode);
        let result = translate(self);
        self.snapshots.mode = outer;
        result
    }

    /// Translates an outermost subquery in [`Self::after_changes`]; `None` anywhere else.
    pub(super) fn subquery_after_changes(
        &mut self,
        query: &Query,
        parent: Option<&Scope<'_>>,
        targets: Option<&[TypeUse]>,
    ) -> Option<Result<QueryText, SqlError>> {
        if self.snapshots.mode != Mode::AfterChanges {
            return None;
        }
        // An uncorrelated subquery resolves without its parent. Only its result needs a snapshot.
        let reads = self.snapshots.changed_reads;
        let alone = self.in_mode(Mode::BeforeChanges, |it| it.query_as(query, None, targets));
        let Ok(mut text) = alone else {
            return Some(self.in_mode(Mode::Correlated, |it| it.query_as(query, parent, targets)));
        };
        if self.snapshots.changed_reads > reads {
            let alias = self.next_alias();
            text.sql = format!("SELECT * FROM {}", self.snapshots.materialize(&alias, &text.sql));
        }
        Some(Ok(text))
    }

    /// The `FROM` item that reads a table or view.
    pub(super) fn relation_source(
        &mut self,
        relation: &Relation,
        alias: &str,
    ) -> Result<String, SqlError> {
        let (name, snapshots) = (quoted(&relation.name), &mut self.snapshots);
        if snapshots.changes.is_empty() {
            return Ok(name);
        }
        if let Some(definition) = &relation.definition {
            let reads = reached(&parse_query(definition)?, self.catalog);
            let is_changed = reads.iter().any(|it| snapshots.changes_table(&it.name));
            return Ok(self.source(name, alias, is_changed));
        }
        let is_changed = snapshots.changes_table(&relation.name);
        if !is_changed || snapshots.mode != Mode::Correlated {
            return Ok(self.source(name, alias, is_changed));
        }
        if snapshots.inserts_one_row {
            // In RETURNING, the table's name refers to the new row.
            let (old, new) = (row_key(relation, alias), row_key(relation, &name));
            return Ok(format!("(SELECT * FROM {name} AS {alias} WHERE ({old}) <> ({new}))"));
        }
        snapshots.pending.push((relation.clone(), alias.to_owned()));
        Ok(snapshot_name(alias))
    }

    /// The `FROM` item that reads a common table expression.
    pub(super) fn cte_source(&mut self, name: String, alias: &str) -> String {
        let snapshots = &self.snapshots;
        let is_changed = snapshots.with_names.contains(&name)
            && snapshots.with_reads.iter().any(|table| snapshots.changes_table(table));
        self.source(name, alias, is_changed)
    }

    fn source(&mut self, name: String, alias: &str, is_changed: bool) -> String {
        self.snapshots.changed_reads += usize::from(is_changed);
        match is_changed && self.snapshots.mode == Mode::Correlated {
            true => self.snapshots.materialize_indexed(alias, &format!("SELECT * FROM {name}")),
            false => name,
        }
    }
}
