//! Changes of reference tables: recorded row by row on shard 0, applied on the others.
//!
//! A shard applies each change as an INSERT, UPDATE or DELETE of its own replica of the table,
//! so its foreign keys are checked, and their actions run, on its own rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use rusqlite::config::DbConfig;
use rusqlite::params_from_iter;
use serde::{Deserialize, Serialize};

use super::Datum;
use super::replay::RowEntry;
use super::{Need, internal};
use crate::analyze::{Tag, quoted};
use crate::catalog::shard_keys::check_foreign_keys_of;
use crate::catalog_store::store_error;
use crate::sharding::{Share, Spread, key_of, share, spread_of};
use crate::{
    Complete, Constraint, ConstraintKind, Context, Executor, Relation, SqlError, SqlState,
};

/// The values of all columns of a table, in their order.
pub(super) type Row = Vec<Datum>;
/// A row before and after a change.
pub(super) type RowChange = (Option<Row>, Option<Row>);

/// What the triggers capture: a row before an update is followed by the row after it.
const DELETED: u32 = 0;
const UPDATED_FROM: u32 = 1;
const WRITTEN: u32 = 2;

/// Rows of one table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableRows {
    pub(super) table: String,
    pub(super) rows: Vec<Row>,
}

impl Executor {
    /// Executes a write to a reference table and logs the rows that it changes.
    pub(super) fn write_reference(
        &mut self,
        share: &Share,
        table: &Relation,
        context: &Context,
        run: &mut dyn FnMut(&mut Self) -> Result<Complete, SqlError>,
    ) -> Result<Complete, SqlError> {
        if context.coordination.is_none() {
            return Err(Need::Broadcast.error());
        }
        let capture = |kind: u32, row: &str| {
            format!("SELECT rung_capture({kind}, {});", column_list(table, row))
        };
        let triggers = [
            ("INSERT", capture(WRITTEN, "new.")),
            ("UPDATE", capture(UPDATED_FROM, "old.") + &capture(WRITTEN, "new.")),
            ("DELETE", capture(DELETED, "old.")),
        ];
        let name = quoted(&table.name);
        let triggers =
            triggers.map(|(event, body)| format!("AFTER {event} ON main.{name} BEGIN {body} END"));
        self.atomically(|executor| {
            let (complete, captured) =
                executor.keeping_keys(share, |it| it.capturing(&triggers, BTreeSet::new(), run))?;
            let (mut changes, mut before) = (Vec::new(), None);
            for (kind, row) in captured {
                match kind {
                    DELETED => changes.push((Some(row), None)),
                    UPDATED_FROM => before = Some(row),
                    _ => changes.push((before.take(), Some(row))),
                }
            }
            if !changes.is_empty() {
                executor.log_rows(&RowEntry::Changes { table: table.name.clone(), changes })?;
            }
            Ok(complete)
        })
    }

    /// Refuses work whose foreign key actions change the shard key of a row.
    fn keeping_keys<T>(
        &mut self,
        share: &Share,
        work: impl FnOnce(&mut Self) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        let is_exposed = |table: &Relation| {
            let Some(key) = key_of(table) else { return false };
            table.constraints.iter().any(|constraint| {
                parent_of(constraint).is_some()
                    && constraint.columns.iter().any(|column| key.contains(column))
            })
        };
        self.keeping_rows_in_place(share, is_exposed, work)
    }

    pub(super) fn apply_changes(
        &mut self,
        share: &Share,
        table: &str,
        changes: &[RowChange],
    ) -> Result<(), SqlError> {
        let table = self.table(table)?;
        let apply = |executor: &mut Self| {
            changes.iter().try_for_each(|change| executor.apply_change(&table, change))
        };
        self.keeping_keys(share, |executor| match executor.atomically(apply) {
            // Rows of one statement may refer to each other in any order.
            Err(error) if error.state == SqlState::FOREIGN_KEY_VIOLATION => {
                executor.sql("PRAGMA defer_foreign_keys = ON")?;
                let applied = executor.atomically(|executor| {
                    apply(executor)?;
                    executor.deferred_violation().map_or(Ok(()), |_| Err(error))
                });
                executor.sql("PRAGMA defer_foreign_keys = OFF").and(applied)
            }
            applied => applied,
        })
    }

    /// Tolerates a replica that lacks the row or has it already, as older versions may leave one.
    fn apply_change(&mut self, table: &Arc<Relation>, change: &RowChange) -> Result<(), SqlError> {
        let (old, new) = (change.0.as_ref(), change.1.as_ref());
        let Some(row) = old.or(new.filter(|_| table.primary_key().is_some())) else {
            return new.map_or(Ok(()), |new| self.insert_row(table, new));
        };
        let Some(new) = new else { return self.delete_row(table, row) };
        let columns = table.columns.iter().zip(new).enumerate();
        let (assignments, values): (Vec<String>, Vec<&Datum>) = columns
            .filter(|(at, (column, value))| {
                !column.generated && old.is_none_or(|old| old.get(*at) != Some(*value))
            })
            .map(|(_, (column, value))| (format!("{} = ?", quoted(&column.name)), value))
            .unzip();
        if assignments.is_empty() {
            return Ok(());
        }
        let (condition, key) = identify(table, row);
        let (name, assignments) = (quoted(&table.name), assignments.join(", "));
        let update = format!("UPDATE {name} SET {assignments} WHERE {condition}");
        match self.change_row(
            table,
            Tag::Update,
            &update,
            values.into_iter().chain(key).collect(),
        )? {
            0 => self.insert_row(table, new),
            _ => Ok(()),
        }
    }

    pub(super) fn insert_row(
        &mut self,
        table: &Arc<Relation>,
        row: &[Datum],
    ) -> Result<(), SqlError> {
        let stored = table.columns.iter().zip(row).filter(|(column, _)| !column.generated);
        let (names, values): (Vec<String>, Vec<&Datum>) =
            stored.map(|(column, value)| (quoted(&column.name), value)).unzip();
        let (name, places) = (quoted(&table.name), vec!["?"; values.len()].join(", "));
        let insert = format!("INSERT INTO {name} ({}) VALUES ({places})", names.join(", "));
        self.change_row(table, Tag::Insert, &insert, values).map(drop)
    }

    pub(super) fn delete_row(
        &mut self,
        table: &Arc<Relation>,
        row: &[Datum],
    ) -> Result<(), SqlError> {
        let (condition, key) = identify(table, row);
        let delete = format!("DELETE FROM {} WHERE {condition}", quoted(&table.name));
        self.change_row(table, Tag::Delete, &delete, key).map(drop)
    }

    fn change_row(
        &mut self,
        table: &Arc<Relation>,
        tag: Tag,
        text: &str,
        values: Vec<&Datum>,
    ) -> Result<usize, SqlError> {
        let statement = self.connection().prepare_cached(text);
        let changed = statement.and_then(|mut it| it.execute(params_from_iter(values)));
        changed.map_err(|error| self.row_error(&error, table, tag))
    }

    pub(super) fn table(&mut self, name: &str) -> Result<Arc<Relation>, SqlError> {
        let table = self.catalog()?.relation(name).cloned();
        table.ok_or_else(|| internal(format!("table \"{name}\" is missing on a shard")))
    }

    pub(super) fn rows_of(&self, table: &Relation) -> Result<TableRows, SqlError> {
        let query = format!("SELECT {} FROM {}", column_list(table, ""), quoted(&table.name));
        let rows = if table.columns.is_empty() { Vec::new() } else { self.select(&query, [])? };
        Ok(TableRows { table: table.name.clone(), rows })
    }

    /// Logs all rows of a reference table.
    pub(super) fn publish(&mut self, table: &Relation) -> Result<(), SqlError> {
        let rows = self.rows_of(table)?;
        self.log_rows(&RowEntry::Contents(rows))
    }

    pub(super) fn publish_copy(
        &mut self,
        share: &Share,
        table: &str,
        context: &Context,
    ) -> Result<(), SqlError> {
        if super::is_whole(share) || !share::is_upgraded(self.connection())? {
            return Ok(());
        }
        let table = self.table(table)?;
        check_foreign_keys_of(&table, &*self.catalog()?)?;
        match (spread_of(&table), &context.coordination) {
            (Some(Spread::Reference), Some(_)) => self.publish(&table),
            (Some(Spread::Reference), None) => Err(Need::Broadcast.error()),
            _ => Ok(()),
        }
    }

    /// Replaces all rows of a table without running foreign key actions.
    pub(super) fn overwrite(&mut self, contents: &TableRows) -> Result<(), SqlError> {
        let table = self.table(&contents.table)?;
        if self.rows_of(&table)? == *contents {
            return Ok(());
        }
        self.without_foreign_keys(|executor| {
            executor.sql(&format!("DELETE FROM {}", quoted(&table.name)))?;
            contents.rows.iter().try_for_each(|row| executor.insert_row(&table, row))
        })
    }

    /// Fails if a row of a sharded table refers to a row that a reference table lacks.
    pub(in crate::sharding) fn check_referring_rows(
        &mut self,
        parent: &str,
    ) -> Result<(), SqlError> {
        let query = "SELECT 1 FROM pragma_foreign_key_check(?1) WHERE parent = ?2 LIMIT 1";
        let catalog = self.catalog()?;
        for child in catalog.relations.values().filter(|table| key_of(table).is_some()) {
            let refers = |it: &Constraint| parent_of(it) == Some(parent) && !it.not_valid;
            if child.constraints.iter().any(refers)
                && self.select_integer(query, [&child.name, parent])?.is_some()
            {
                let child = &child.name;
                let message = format!("rows of \"{child}\" refer to rows that \"{parent}\" lacks");
                return Err(SqlError::new(SqlState::FOREIGN_KEY_VIOLATION, message));
            }
        }
        Ok(())
    }

    pub(in crate::sharding) fn without_foreign_keys(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), SqlError>,
    ) -> Result<(), SqlError> {
        let enforce = |executor: &Self, on: bool| {
            let option = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
            executor.connection().set_db_config(option, on).map(drop).map_err(store_error)
        };
        enforce(self, false)?;
        let result = work(self);
        enforce(self, true).and(result)
    }
}

fn parent_of(constraint: &Constraint) -> Option<&str> {
    match &constraint.kind {
        ConstraintKind::ForeignKey { table, .. } => Some(table),
        _ => None,
    }
}

pub(super) fn column_list(table: &Relation, prefix: &str) -> String {
    let names = table.columns.iter().map(|column| format!("{prefix}{}", quoted(&column.name)));
    names.collect::<Vec<_>>().join(", ")
}

/// The condition that finds one row, with its parameters.
fn identify<'r>(table: &Relation, row: &'r [Datum]) -> (String, Vec<&'r Datum>) {
    let primary = table.primary_key();
    let (conditions, values): (Vec<String>, Vec<&Datum>) = (table.columns.iter().zip(row))
        .filter(|(column, _)| primary.is_none_or(|key| key.columns.contains(&column.name)))
        .map(|(column, value)| (format!("{} IS ?", quoted(&column.name)), value))
        .unzip();
    let (name, condition) = (quoted(&table.name), conditions.join(" AND "));
    match primary {
        Some(_) => (condition, values),
        None => (format!("_rowid_ = (SELECT _rowid_ FROM {name} WHERE {condition})"), values),
    }
}
