//! Decides whether a table's stored rows survive a change of its columns.

use std::collections::BTreeSet;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::Value;

use super::change::Change;
use super::names::quote;
use super::sqlite_text::{DROPPED_PREFIX, Layout, layout};
use crate::analyze::{is_volatile, value_literal};
use crate::catalog_store::store_error;
use crate::pg_type::storage;
use crate::{Column, Relation, RelationKind, RowFormat, SqlError};

/// A table with no more rows is rebuilt if another layout suits its new columns better.
const MAX_RELAYOUT_ROWS: u32 = 1_000;

/// Sets the row format of each changed table. Returns the oids of those that must be rebuilt.
pub(super) fn decide(change: &mut Change<'_>) -> Result<BTreeSet<u32>, SqlError> {
    let mut rebuilt = BTreeSet::new();
    for before in change.before.relations.values().filter(|it| it.kind == RelationKind::Table) {
        let after = change.after.relation_by_oid(before.oid);
        let Some(after) = after.filter(|after| !Arc::ptr_eq(before, after)) else { continue };
        let mut after = Relation::clone(after);
        if has_more_rows(change, before, 0)? {
            adapt(change, before, &mut after)?;
        }
        if !keeps_rows(change, before, &after) {
            let has_collations = after.row_format.has_collations;
            after.row_format = RowFormat { has_collations, ..RowFormat::default() };
            rebuilt.insert(after.oid);
        }
        change.put(after);
    }
    Ok(rebuilt)
}

/// Describes the rows of `before` as rows of `after`.
fn adapt(change: &Change<'_>, before: &Relation, after: &mut Relation) -> Result<(), SqlError> {
    for column in &before.columns {
        if by_number(after, column).is_none() {
            after.row_format.dropped.insert(column.number);
            after.row_format.missing.remove(&column.number);
        }
    }
    for column in after.columns.iter().filter(|it| by_number(before, it).is_none()) {
        let value = change.values.get(&(after.oid, column.number));
        let literal = value.and_then(|value| constant(change.connection, value, column));
        after.row_format.missing.extend(literal.map(|it| (column.number, it)));
    }
    if !same_layout(before, after) && has_more_rows(change, before, MAX_RELAYOUT_ROWS)? {
        after.row_format.is_keyed = Some(matches!(layout(before), Layout::Keyed(_)));
    }
    Ok(())
}

fn has_more_rows(change: &Change<'_>, table: &Relation, than: u32) -> Result<bool, SqlError> {
    let query = format!("SELECT 1 FROM {} LIMIT 1 OFFSET ?1", quote(&table.name));
    change.connection.prepare(&query).and_then(|mut it| it.exists([than])).map_err(store_error)
}

/// The literal of a value that is the same for all rows. Without one the rows are updated, which
/// also reports any error.
fn constant(connection: &Connection, sql: &str, column: &Column) -> Option<String> {
    if is_volatile(sql) {
        return None;
    }
    let evaluate = |sql: &str| connection.query_row(&format!("SELECT {sql}"), [], |row| row.get(0));
    let value: Value = evaluate(sql).ok()?;
    let literal = match &value {
        Value::Null if column.not_null => return None,
        // SQLite ignores a default that is an expression, as `value_literal` writes `i64::MIN`.
        Value::Integer(number) => number.to_string(),
        value => value_literal(value),
    };
    (evaluate(&literal).ok()? == value).then_some(literal)
}

fn by_number<'a>(table: &'a Relation, column: &Column) -> Option<&'a Column> {
    table.columns.iter().find(|it| it.number == column.number)
}

fn keeps_rows(change: &Change<'_>, before: &Relation, after: &Relation) -> bool {
    let dropped = &after.row_format.dropped;
    let keeps_place = |old: &Column| match by_number(after, old) {
        None => dropped.contains(&old.number),
        Some(new) => {
            storage(&old.data_type.base) == storage(&new.data_type.base)
                && old.data_type.base.collation() == new.data_type.base.collation()
                && old.generated == new.generated
                && (!new.generated || old.default == new.default)
                && !change.values.contains_key(&(after.oid, new.number))
        }
    };
    let may_collide = |it: &Column| it.name.to_lowercase().starts_with(DROPPED_PREFIX);
    !before.columns.is_empty()
        && before.columns.iter().all(keeps_place)
        && after.columns.iter().all(|new| !new.generated || by_number(before, new).is_some())
        && after.columns.iter().any(|new| !new.generated)
        && (dropped.is_empty() || !after.columns.iter().any(may_collide))
        && same_layout(before, after)
}

/// Whether rows are ordered by the same columns, regardless of their names.
fn same_layout(before: &Relation, after: &Relation) -> bool {
    let numbers = |relation: &Relation, names: &[String]| -> Vec<Option<i16>> {
        names.iter().map(|name| relation.column(name).map(|column| column.number)).collect()
    };
    match (layout(before), layout(after)) {
        (Layout::Hidden, Layout::Hidden) => true,
        (Layout::Numbered(a), Layout::Numbered(b)) => numbers(before, &[a]) == numbers(after, &[b]),
        (Layout::Keyed(a), Layout::Keyed(b)) => numbers(before, &a) == numbers(after, &b),
        _ => false,
    }
}
