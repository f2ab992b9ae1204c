//! Rows that are not on the shard of their key, and parcels that predate a schema change.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sqlparser::ast::{self, AlterTableOperation, RenameTableNameKind};

use super::Datum;
use super::internal;
use super::migration::check_key;
use super::reference::{TableRows, column_list};
use super::replay::RowEntry;
use crate::analyze::quoted;
use crate::parse::names;
use crate::sharding::parcel::{Item, Parcel, Unpack};
use crate::sharding::{Share, SlotSet, key_of, share, spread_of};
use crate::statement::Body;
use crate::{Catalog, Executor, Relation, RelationKind, SqlError, SqlState};

impl Executor {
    /// The rows of a table whose keys belong to other shards, each followed by its slot.
    fn misplaced_in(
        &self,
        share: &Share,
        table: &Relation,
        limit: i64,
    ) -> Result<Vec<Vec<Datum>>, SqlError> {
        let key = key_of(table).filter(|key| key.columns_of(table).is_some());
        let Some(slot) = key.map(|key| key.slot_sql()) else { return Ok(Vec::new()) };
        let (list, name) = (column_list(table, ""), quoted(&table.name));
        let query =
            format!("SELECT {list}, {slot} FROM {name} WHERE {slot} BETWEEN ? AND ? LIMIT {limit}");
        let mut foreign = SlotSet::all();
        share.slots.ranges().iter().for_each(|(first, last)| foreign.remove(*first, *last));
        let mut rows = Vec::new();
        for range in foreign.ranges() {
            rows.extend(self.select(&query, *range)?);
        }
        Ok(rows)
    }

    pub(super) fn has_misplaced_rows(
        &self,
        share: &Share,
        table: &Relation,
    ) -> Result<bool, SqlError> {
        Ok(!self.misplaced_in(share, table, 1)?.is_empty())
    }

    /// Fails if `work` gives rows of the chosen tables keys that belong to other shards. The
    /// caller must roll it back then.
    pub(super) fn keeping_rows_in_place<T>(
        &mut self,
        share: &Share,
        is_checked: impl Fn(&Relation) -> bool,
        work: impl FnOnce(&mut Self) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        let mut checked = Vec::new();
        for table in self.catalog()?.relations.values().filter(|table| is_checked(table)) {
            if !self.has_misplaced_rows(share, table)? {
                checked.push(table.oid);
            }
        }
        let value = work(self)?;
        let catalog = self.catalog()?;
        for table in checked.into_iter().filter_map(|oid| catalog.relation_by_oid(oid)) {
            if self.has_misplaced_rows(share, table)? {
                return Err(SqlError::not_supported(
                    format!("changing the shard key of rows of \"{}\"", table.name),
                    "Insert the rows with their new keys and delete the old ones, or merge the \
                     shards first.",
                ));
            }
        }
        Ok(value)
    }

    pub(super) fn misplaced_rows(&mut self, share: &Share) -> Result<Vec<TableRows>, SqlError> {
        let mut tables = Vec::new();
        for table in self.catalog()?.relations.values() {
            let rows = self.misplaced_in(share, table, -1)?;
            if !rows.is_empty() {
                tables.push(TableRows { table: table.name.clone(), rows });
            }
        }
        Ok(tables)
    }

    pub(super) fn relocate(
        &mut self,
        share: &Share,
        from: u16,
        tables: Vec<TableRows>,
    ) -> Result<(), SqlError> {
        self.apply_relocation(share, from, &tables)?;
        self.log_rows(&RowEntry::Relocation { from, tables })
    }

    /// Rows that refer to each other have the same key and move together.
    pub(super) fn apply_relocation(
        &mut self,
        share: &Share,
        from: u16,
        tables: &[TableRows],
    ) -> Result<(), SqlError> {
        share::forget_ranges(self.connection())?;
        self.without_foreign_keys(|executor| {
            for TableRows { table, rows } in tables {
                let table = executor.table(table)?;
                for row in rows {
                    let slot = row.last().and_then(|slot| slot.value().as_i64().ok());
                    let slot = slot.and_then(|slot| u16::try_from(slot).ok());
                    if slot.is_some_and(|slot| share.slots.contains(slot)) {
                        executor.insert_row(&table, row)?;
                    } else if from == share.shard {
                        executor.delete_row(&table, row)?;
                    }
                }
            }
            Ok(())
        })
    }

    pub(super) fn audit(&mut self, share: &Share) -> Result<(), SqlError> {
        let catalog = self.catalog()?;
        for table in catalog.relations.values().filter(|it| it.kind == RelationKind::Table) {
            check_key(table)?;
            let is_hidden = match spread_of(table) {
                None => share.shard != 0 && self.has_rows(table)?,
                Some(_) => self.has_misplaced_rows(share, table)?,
            };
            if is_hidden {
                let message = format!(
                    "queries cannot find some rows of \"{0}\" on shard {1}; run COMMENT ON TABLE \
                     \"{0}\" IS 'shard key: COLUMN' to repair it",
                    table.name, share.shard
                );
                return Err(SqlError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
            }
        }
        Ok(())
    }

    /// Rewrites a parcel for the current schema by the renames in the log. Before format 8 the
    /// schema could change while a parcel was in transit.
    pub(super) fn adapt_parcel(&mut self, parcel: &str) -> Result<String, SqlError> {
        let data = STANDARD.decode(parcel).map_err(|error| internal(error.to_string()))?;
        let (catalog, renames) = (self.catalog()?, self.logged_renames()?);
        let (mut items, mut adapted) = (Unpack::new(&data), Parcel::default());
        // Which values of a row are retained; `None` if its table was dropped.
        let mut retained: Option<Vec<bool>> = None;
        while let Some(item) = items.next()? {
            match item {
                Item::From { shard, version } => adapted = Parcel::leaving(shard, version),
                Item::Table { name, columns } => {
                    retained = current_table(&name, &renames, &catalog).map(|table| {
                        let tables = [name.as_str(), table.name.as_str()];
                        let current = |column: &String| {
                            let exists = |name: &str| table.column(name).is_some();
                            let renames = renames.iter();
                            let renames = renames.filter(|it| {
                                it.table.as_deref().is_some_and(|table| tables.contains(&table))
                            });
                            current_name(column, renames.collect(), exists)
                        };
                        let names: Vec<Option<String>> = columns.iter().map(current).collect();
                        let present: Vec<String> = names.iter().flatten().cloned().collect();
                        adapted.table(&table.name, &present);
                        names.iter().map(Option::is_some).collect()
                    });
                }
                Item::Row(values) => {
                    let Some(retained) = &retained else { continue };
                    adapted.row();
                    let values = values.iter().zip(retained).filter(|(_, retained)| **retained);
                    values.for_each(|(value, _)| adapted.value(value.into()));
                }
            }
        }
        Ok(STANDARD.encode(adapted.bytes()))
    }

    fn logged_renames(&self) -> Result<Vec<Rename>, SqlError> {
        let mut renames = Vec::new();
        for row in self.select("SELECT text FROM _rung_changes ORDER BY number", [])? {
            let [Datum::Text(text)] = &row[..] else { continue };
            for statement in crate::parse(text).unwrap_or_default() {
                let Body::Statement(ast) = statement.body() else { continue };
                let ast::Statement::AlterTable(alter) = &**ast else { continue };
                let table = names::object(&alter.name)?;
                for operation in &alter.operations {
                    let (table, old, new) = match operation {
                        AlterTableOperation::RenameColumn { old_column_name, new_column_name } => {
                            let (old, new) = (old_column_name, new_column_name);
                            (Some(table.clone()), names::ident(old), Some(names::ident(new)))
                        }
                        AlterTableOperation::RenameTable {
                            table_name: RenameTableNameKind::To(new) | RenameTableNameKind::As(new),
                        } => (None, table.clone(), Some(names::object(new)?)),
                        AlterTableOperation::DropColumn { column_names, .. } => {
                            renames.extend(column_names.iter().map(|name| Rename {
                                table: Some(table.clone()),
                                old: names::ident(name),
                                new: None,
                            }));
                            continue;
                        }
                        _ => continue,
                    };
                    renames.push(Rename { table, old, new });
                }
            }
        }
        Ok(renames)
    }
}

/// A logged rename or drop of a column of `table`, or a rename of a table.
struct Rename {
    table: Option<String>,
    old: String,
    new: Option<String>,
}

fn current_table(name: &str, renames: &[Rename], catalog: &Catalog) -> Option<Arc<Relation>> {
    let renames = renames.iter().filter(|rename| rename.table.is_none()).collect();
    let name = current_name(name, renames, |name| catalog.relation(name).is_some())?;
    catalog.relation(&name).cloned()
}

/// Follows a name that no longer exists from its last use through the later renames.
fn current_name(
    name: &str,
    renames: Vec<&Rename>,
    exists: impl Fn(&str) -> bool,
) -> Option<String> {
    let mut name = name.to_owned();
    if !exists(&name) {
        let last_use = renames.iter().rposition(|rename| rename.old == name)?;
        for rename in &renames[last_use..] {
            if rename.old == name {
                name = rename.new.clone()?;
            }
        }
    }
    exists(&name).then_some(name)
}
