//! The log of shard 0, as the other shards apply it.
//!
//! An entry is the text of a schema change, or a [`RowEntry`] as JSON. Every shard retains its
//! last schema change, by which backups recognize files of different schemas.

use rusqlite::{OptionalExtension, params};
use serde::{Deserialize, Serialize};

use super::reference::{RowChange, TableRows};
use super::{from_json, internal, to_json};
use crate::catalog_store::shard::keep_sequences_apart;
use crate::catalog_store::store_error;
use crate::sharding::catalogs::{self, write_catalog};
use crate::sharding::{Share, Spread, log_change, share, spread_of};
use crate::{Catalog, Context, Executor, SqlError, SqlState, schema};

/// A log entry that changes rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RowEntry {
    /// The changes of one statement to a reference table, in order.
    Changes { table: String, changes: Vec<RowChange> },
    /// All rows of a reference table.
    Contents(TableRows),
    /// Rows that move from a shard to those that own their keys.
    Relocation { from: u16, tables: Vec<TableRows> },
}

/// The schema and the reference rows of shard 0 at one log position.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    changes: i64,
    schema: String,
    tables: Vec<TableRows>,
}

impl Executor {
    pub(super) fn log_rows(&self, entry: &RowEntry) -> Result<(), SqlError> {
        log_change(self.connection(), &to_json(entry)?)
    }

    /// Applies the entries that the shard lacks. A coordinating session still has the choice to
    /// roll back, so for it the result must also be a schema that this shard's rows allow.
    pub(in crate::sharding) fn follow(
        &mut self,
        share: &Share,
        entries: &[(i64, String)],
        context: &Context,
    ) -> Result<(), SqlError> {
        let report = self.share_report()?;
        let entries: Vec<_> = entries.iter().filter(|(it, _)| *it > report.changes).collect();
        if report.is_upgraded && !report.parcels.is_empty() && !entries.is_empty() {
            let message = "the shard must deliver rows before its schema can change";
            return Err(SqlError::new(SqlState::ROWS_ELSEWHERE, message));
        }
        let before = self.catalog()?;
        for (expected, (number, entry)) in (report.changes + 1..).zip(entries) {
            if *number != expected {
                return Err(internal(format!("entry {expected} of shard 0's log is missing")));
            }
            self.apply_entry(share, entry, context).map_err(|error| {
                match context.coordination {
                    Some(_) => error,
                    None => stuck(error, share.shard, entry),
                }
            })?;
            share::set_meta(self.connection(), "changes", *number)?;
            if !entry.starts_with('{') {
                share::retain_migration(self.connection(), *number, entry)?;
            }
        }
        match context.coordination {
            Some(_) => self.check_new_foreign_keys(&before),
            None => Ok(()),
        }
    }

    fn apply_entry(
        &mut self,
        share: &Share,
        entry: &str,
        context: &Context,
    ) -> Result<(), SqlError> {
        if !entry.starts_with('{') {
            for statement in crate::parse(entry)? {
                self.migrate(share, &statement, context)?;
            }
            // RESTART sets a sequence without changing the catalog.
            let catalog = self.catalog()?;
            return keep_sequences_apart(self.connection(), &catalog);
        }
        match from_json(entry.as_bytes())? {
            RowEntry::Changes { table, changes } => self.apply_changes(share, &table, &changes),
            RowEntry::Contents(contents) => {
                self.overwrite(&contents)?;
                self.check_referring_rows(&contents.table)
            }
            RowEntry::Relocation { from, tables } => self.apply_relocation(share, from, &tables),
        }
    }

    pub(super) fn prepare_commit(&mut self, prune: i64) -> Result<(), SqlError> {
        let delete = "DELETE FROM _rung_changes WHERE number <= ?1 AND number <> ?2";
        let retained = share::last_migration(self.connection())?;
        self.connection().execute(delete, [prune, retained]).map_err(store_error)?;
        self.deferred_violation().map_or(Ok(()), Err)
    }

    pub(super) fn snapshot(&mut self) -> Result<Snapshot, SqlError> {
        let catalog = self.catalog()?;
        let tables = catalog.relations.values();
        let tables = tables.filter(|table| spread_of(table) == Some(Spread::Reference));
        Ok(Snapshot {
            changes: share::meta(self.connection(), "changes")?.unwrap_or(0),
            schema: write_catalog(self.connection(), &catalog)?,
            tables: tables.map(|table| self.rows_of(table)).collect::<Result<_, _>>()?,
        })
    }

    /// Does nothing on a shard that has rows of its own, or that is ahead of the snapshot.
    pub(super) fn reset(
        &mut self,
        share: &Share,
        snapshot: &Snapshot,
        context: &Context,
    ) -> Result<(), SqlError> {
        let report = self.share_report()?;
        let is_empty = share.shard != 0 && share.slots.is_empty() && report.parcels.is_empty();
        if !is_empty || snapshot.changes < report.changes {
            return Ok(());
        }
        // Sequences stay, so that the shard never generates a value twice.
        let before = self.catalog()?;
        let emptied = Catalog { relations: Default::default(), ..(*before).clone() };
        self.schema_changed();
        schema::take_over(self.connection(), &before, emptied.clone(), context)?;
        catalogs::adopt(self.connection(), &emptied, &snapshot.schema, context)?;
        self.schema_changed();
        snapshot.tables.iter().try_for_each(|contents| self.overwrite(contents))?;
        share::set_meta(self.connection(), "changes", snapshot.changes)?;
        share::retain_migration(self.connection(), snapshot.changes, share::COPIED_SCHEMA)?;
        share::forget_ranges(self.connection())?;
        share::upgrade(self.connection())
    }

    /// The destination has refused the parcel for good: its log position only rises.
    pub(super) fn recall(
        &mut self,
        share: &Share,
        first: u16,
        head: &[u8],
        changes: i64,
    ) -> Result<(), SqlError> {
        if self.share_report()?.changes != changes {
            return Ok(());
        }
        let delete = "DELETE FROM _rung_parcels
            WHERE first = ?1 AND substr(data, 1, length(?2)) = ?2 RETURNING last, data";
        let parcel: Option<(u16, Vec<u8>)> = self
            .connection()
            .query_row(delete, params![first, head], |row| Ok((row.get(0)?, row.get(1)?)))
            .optional()
            .map_err(store_error)?;
        parcel.map_or(Ok(()), |(last, data)| self.receive(share, first, last, &data))
    }
}

/// Explains a committed change that fails on this shard's rows.
fn stuck(mut error: SqlError, shard: u16, entry: &str) -> SqlError {
    let change = match entry.starts_with('{') {
        true => "a change of a reference table".to_owned(),
        false => format!("`{}`", entry.chars().take(200).collect::<String>()),
    };
    error.message = format!("shard {shard} cannot apply {change}: {}", error.message);
    error.hint("Update or delete the rows by their shard key; the shard then catches up.")
}
