//! `pg_depend`, from which `pg_dump` derives the order of its statements.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::contents::Source;
use super::objects::{CLASS_CATALOG, default_oid, rule_oid};
use super::qualified;
use super::rows::{Rows, row};
use crate::{Catalog, ConstraintKind, Relation, RelationKind, SqlState};

const ATTRDEF_CATALOG: u32 = 2604;
const CONSTRAINT_CATALOG: u32 = 2606;
const REWRITE_CATALOG: u32 = 2618;

/// An object: the oid of its catalog, and its own.
type Object = (u32, u32);

pub(super) fn fill(rows: &mut Rows<'_>, source: &Source<'_>) {
    owned_sequences(rows, source);
    for relation in source.relations() {
        defaults(rows, relation, source.catalog);
        foreign_keys(rows, relation, source.catalog);
        if relation.kind == RelationKind::View {
            view(rows, relation, source.catalog);
        }
    }
}

fn add(rows: &mut Rows<'_>, object: Object, referenced: Object, column: i16, kind: char) {
    row!(rows,
        classid: object.0, objid: object.1, refclassid: referenced.0, refobjid: referenced.1,
        refobjsubid: i32::from(column), deptype: kind,
    );
}

fn owned_sequences(rows: &mut Rows<'_>, source: &Source<'_>) {
    for sequence in source.sequences() {
        let owner = sequence.owned_by.as_ref().and_then(|(table, column)| {
            let relation = source.catalog.relations.get(table)?;
            Some((relation.oid, relation.column(column)?))
        });
        if let Some((table, column)) = owner {
            let kind = if column.identity.is_some() { 'i' } else { 'a' };
            add(rows, (CLASS_CATALOG, sequence.oid), (CLASS_CATALOG, table), column.number, kind);
        }
    }
}

fn defaults(rows: &mut Rows<'_>, relation: &Relation, catalog: &Catalog) {
    for column in &relation.columns {
        let Some(text) = &column.default else { continue };
        let default = (ATTRDEF_CATALOG, default_oid(relation, column));
        add(rows, default, (CLASS_CATALOG, relation.oid), column.number, 'a');
        for oid in qualified::named_in(text, catalog) {
            add(rows, default, (CLASS_CATALOG, oid), 0, 'n');
        }
    }
}

/// A foreign key needs the referenced table and its unique keys.
fn foreign_keys(rows: &mut Rows<'_>, relation: &Relation, catalog: &Catalog) {
    for constraint in &relation.constraints {
        let ConstraintKind::ForeignKey { table, .. } = &constraint.kind else { continue };
        let Some(parent) = catalog.relation(table) else { continue };
        let keys = parent.keys().map(|key| (CONSTRAINT_CATALOG, key.oid));
        let indexes = parent.indexes.iter().filter(|index| index.unique);
        let indexes = indexes.map(|index| (CLASS_CATALOG, index.oid));
        for referenced in keys.chain(indexes).chain([(CLASS_CATALOG, parent.oid)]) {
            add(rows, (CONSTRAINT_CATALOG, constraint.oid), referenced, 0, 'n');
        }
    }
}

fn view(rows: &mut Rows<'_>, view: &Relation, catalog: &Catalog) {
    let rule = (REWRITE_CATALOG, rule_oid(view));
    add(rows, rule, (CLASS_CATALOG, view.oid), 0, 'i');
    let text = view.definition.as_deref().unwrap_or_default();
    for oid in read_by(view, catalog) {
        add(rows, rule, (CLASS_CATALOG, oid), 0, 'n');
        let Some(table) = catalog.relation_by_oid(oid) else { continue };
        if let Some(key) = table.primary_key()
            && text.contains("GROUP BY")
            && needs_primary_key(view, table, catalog)
        {
            add(rows, rule, (CONSTRAINT_CATALOG, key.oid), 0, 'n');
        }
    }
}

/// The oids of the relations and sequences that a view needs.
pub(crate) fn read_by(view: &Relation, catalog: &Catalog) -> BTreeSet<u32> {
    let mut read = qualified::named_in(view.definition.as_deref().unwrap_or_default(), catalog);
    read.extend(qualified::references(view, catalog).into_iter().flat_map(|it| it.relations));
    read
}

/// Whether the view groups by the primary key of `table` and selects its other columns.
fn needs_primary_key(view: &Relation, table: &Relation, catalog: &Catalog) -> bool {
    let mut without = catalog.clone();
    let bare = Relation { constraints: Vec::new(), ..table.clone() };
    without.relations.insert(table.name.clone(), Arc::new(bare));
    qualified::references(view, &without).is_err_and(|it| it.state == SqlState::GROUPING_ERROR)
}
