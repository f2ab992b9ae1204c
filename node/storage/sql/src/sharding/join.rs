//! The files of all shards made one database again, for backups.
//!
//! They were read one after the other, so rows may have moved meanwhile. Of a slot that two
//! files have, the one that was read last is right: it has taken the rows of the other.
//!
//! A migration may have committed meanwhile too. Such files are never joined. Nor are files in
//! which a row refers to a row of a reference table that shard 0 lacks.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::restore::{FORGET_SHARE, RESTORED, RESTORING};
use super::share::{last_migration, meta};
use crate::analyze::quoted;
use crate::catalog::shard_keys::{Spread, key_of, keyed_tables, spread_of};
use crate::catalog_store::{load_catalog, store_error};
use crate::values::slots::SlotSet;
use crate::{Catalog, Column, ConstraintKind, Executor, Relation, SqlError};

/// Why files do not make one database.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum JoinError {
    /// No file has these rows: they had left one before it was read, and had not arrived in
    /// the other one.
    #[error("rows moved from one shard to another while they were read")]
    Moved,
    /// Some files precede a migration and others follow it. The same goes for a write to a
    /// reference table, if that would break a foreign key. No file was modified.
    #[error("a migration or a write to a reference table had committed on only some of the shards")]
    Migrated,
    #[error("{}", .0.message)]
    Sql(#[from] SqlError),
}

/// What one of the files has.
struct Part {
    path: PathBuf,
    slots: SlotSet,
    parcels: Vec<(u16, u16, Vec<u8>)>,
    /// Its position in shard 0's log, and that of the last restore that it took part in.
    changes: i64,
    restored: i64,
    is_restoring: bool,
    last_migration: i64,
    catalog: Catalog,
}

impl Part {
    /// Whether the joined database needs rows of this file. `owned` are the slots of all files.
    fn contributes(&self, owned: &SlotSet) -> bool {
        !self.slots.is_empty() || self.has_undelivered_parcel(owned)
    }

    fn has_undelivered_parcel(&self, owned: &SlotSet) -> bool {
        self.parcels.iter().any(|(first, ..)| !owned.contains(*first))
    }
}

/// Whether a migration lies between two files. Their log positions alone do not show that, since
/// writes to reference tables advance them. Nor do their catalogs, which `TRUNCATE` and
/// `USING price * 100` leave equal.
fn spans_migration(a: &Part, b: &Part) -> bool {
    let (older, newer) = if a.changes < b.changes { (a, b) } else { (b, a) };
    // Up to version 0.7, a shard did not retain its last migration.
    older.changes < newer.changes
        && (older.changes < newer.last_migration || layout(&a.catalog) != layout(&b.catalog))
}

/// What determines the meaning of sharded rows. It excludes SQL text, which primaries of different
/// versions may print differently.
fn layout(catalog: &Catalog) -> Vec<impl PartialEq + use<>> {
    let column = |it: &Column| (it.name.clone(), it.number, it.data_type.clone(), it.not_null);
    let tables = catalog.relations.values().filter_map(|table| {
        let columns = Vec::from_iter(table.columns.iter().map(column));
        Some((key_of(table)?, table.name.clone(), columns, table.constraints.len()))
    });
    tables.collect()
}

/// Whether a restore lies between the moments at which the files were read.
fn spans_restore(first: &Path, parts: &[Part]) -> bool {
    let Some(first) = parts.iter().find(|part| part.path == first) else { return false };
    let mut with_rows = parts.iter().filter(|it| !it.slots.is_empty() || !it.parcels.is_empty());
    first.is_restoring
        || with_rows.any(|part| part.changes < first.restored || part.restored > first.restored)
}

fn part(path: &Path) -> Result<Part, SqlError> {
    let connection = Connection::open(path).map_err(store_error)?;
    let mut slots = SlotSet::default();
    let mut statement =
        connection.prepare("SELECT first, last FROM _rung_slots").map_err(store_error)?;
    let ranges = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)));
    for range in ranges.map_err(store_error)? {
        let (first, last) = range.map_err(store_error)?;
        slots.insert(first, last);
    }
    let mut statement =
        connection.prepare("SELECT first, last, data FROM _rung_parcels").map_err(store_error)?;
    let parcels = statement
        .query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))
        .and_then(Iterator::collect)
        .map_err(store_error)?;
    let number = |key| meta(&connection, key).map(Option::unwrap_or_default);
    let (changes, restored) = (number("changes")?, number(RESTORED)?);
    let is_restoring = number(RESTORING)? == 1;
    let (last_migration, catalog) = (last_migration(&connection)?, load_catalog(&connection)?);
    let path = path.to_owned();
    Ok(Part { path, slots, parcels, changes, restored, is_restoring, last_migration, catalog })
}

/// Whether rows of a part refer to reference rows that the part has and `whole` lacks.
fn breaks_foreign_key(whole: &Executor, part: &Part, owned: &SlotSet) -> Result<bool, SqlError> {
    let connection = whole.connection();
    let list = |names: &[String]| Vec::from_iter(names.iter().map(|it| quoted(it))).join(", ");
    connection.execute("ATTACH ?1 AS other", [part.path.to_string_lossy()]).map_err(store_error)?;
    let mut is_broken = false;
    for (table, key) in keyed_tables(&part.catalog)? {
        for constraint in &table.constraints {
            let ConstraintKind::ForeignKey { table: parent, columns, .. } = &constraint.kind else {
                continue;
            };
            if part.catalog.relation(parent).and_then(|it| spread_of(it)) != Some(Spread::Reference)
            {
                continue;
            }
            let (parent, columns) = (quoted(parent), list(columns));
            let (child, referring) = (quoted(&table.name), list(&constraint.columns));
            // The rows in a parcel cannot be searched, so they may refer to any.
            let (has_parcel, slots) =
                (part.has_undelivered_parcel(owned), in_slots(&key, &part.slots));
            let query = format!(
                "SELECT 1 FROM (SELECT {columns} FROM other.{parent} \
                 EXCEPT SELECT {columns} FROM main.{parent}) WHERE {} \
                 OR ({columns}) IN (SELECT {referring} FROM other.{child} WHERE {slots})",
                u8::from(has_parcel)
            );
            let found = connection.prepare(&query).and_then(|mut it| it.exists([]));
            is_broken |= found.map_err(store_error)?;
        }
    }
    connection.execute_batch("DETACH other").map_err(store_error)?;
    Ok(is_broken)
}

/// Makes the file of shard 0 the whole database, with the rows of the others. `read` are all
/// files in the order in which they were read, that one among them.
///
/// # Errors
/// See [`JoinError`]. Except after [`JoinError::Migrated`], the first file is of no use then.
pub fn join_shards(first: &Path, read: &[PathBuf]) -> Result<(), JoinError> {
    let mut parts = read.iter().map(|path| part(path)).collect::<Result<Vec<Part>, _>>()?;
    if spans_restore(first, &parts) {
        return Err(JoinError::Moved);
    }
    let mut covered = SlotSet::default();
    for part in parts.iter_mut().rev() {
        for (first, last) in covered.ranges() {
            part.slots.remove(*first, *last);
        }
        part.slots.ranges().iter().for_each(|(first, last)| covered.insert(*first, *last));
    }
    let (own, others): (Vec<&Part>, Vec<&Part>) = parts.iter().partition(|part| part.path == first);
    let needed = others.iter().filter(|part| part.contributes(&covered));
    if needed.clone().any(|part| own.iter().any(|own| spans_migration(own, part))) {
        return Err(JoinError::Migrated);
    }
    let connection = Connection::open(first).map_err(store_error)?;
    let mut whole = Executor::new(connection)?;
    for part in needed.filter(|part| own.iter().any(|own| own.changes != part.changes)) {
        if breaks_foreign_key(&whole, part, &covered)? {
            return Err(JoinError::Migrated);
        }
    }
    // Tables are copied in any order, and deletions must not cascade.
    set_foreign_keys(&whole, false)?;
    // A check that reads the clock may no longer hold for a stored row.
    whole
        .connection()
        .execute_batch("PRAGMA ignore_check_constraints = on")
        .map_err(store_error)?;
    let catalog = whole.catalog()?;
    own.iter().try_for_each(|part| keep_only(&whole, &catalog, &part.slots))?;
    others.iter().try_for_each(|part| add_rows(&whole, &catalog, part))?;
    for (from, to, data) in parts.iter().flat_map(|part| &part.parcels) {
        if (*from..=*to).all(|slot| !covered.contains(slot)) {
            whole.unpack(data, |_, _| String::new())?;
            covered.insert(*from, *to);
        }
    }
    if covered != SlotSet::all() {
        return Err(JoinError::Moved);
    }
    whole.connection().execute_batch(FORGET_SHARE).map_err(store_error)?;
    Ok(())
}

fn set_foreign_keys(whole: &Executor, on: bool) -> Result<(), SqlError> {
    whole.connection().pragma_update(None, "foreign_keys", on).map_err(store_error)
}

/// The condition for rows whose keys are in these slots.
fn in_slots(key: &super::ShardKey, slots: &SlotSet) -> String {
    let slot = key.slot_sql();
    let ranges = slots.ranges().iter();
    let ranges: Vec<String> =
        ranges.map(|(first, last)| format!("{slot} BETWEEN {first} AND {last}")).collect();
    if ranges.is_empty() { "false".to_owned() } else { ranges.join(" OR ") }
}

fn keep_only(whole: &Executor, catalog: &Catalog, slots: &SlotSet) -> Result<(), SqlError> {
    for (table, key) in keyed_tables(catalog)? {
        let text =
            format!("DELETE FROM {} WHERE NOT ({})", quoted(&table.name), in_slots(&key, slots));
        whole.connection().execute(&text, []).map_err(store_error)?;
    }
    Ok(())
}

fn add_rows(whole: &Executor, catalog: &Catalog, part: &Part) -> Result<(), SqlError> {
    if part.slots.is_empty() {
        return Ok(());
    }
    let connection = whole.connection();
    let path = part.path.to_string_lossy();
    connection.execute("ATTACH ?1 AS other", [&path]).map_err(store_error)?;
    let added = connection.execute_batch("BEGIN").map_err(store_error).and_then(|()| {
        for (table, key) in keyed_tables(catalog)? {
            let (columns, name) = (stored_columns(table), quoted(&table.name));
            let condition = in_slots(&key, &part.slots);
            let text = format!(
                "INSERT INTO main.{name} ({columns})
                 SELECT {columns} FROM other.{name} WHERE {condition}"
            );
            connection.execute(&text, []).map_err(store_error)?;
        }
        connection.execute_batch("COMMIT").map_err(store_error)
    });
    added?;
    connection.execute_batch("DETACH other").map_err(store_error)
}

fn stored_columns(table: &Relation) -> String {
    let columns = table.columns.iter().filter(|it| !it.generated);
    columns.map(|column| quoted(&column.name)).collect::<Vec<_>>().join(", ")
}
