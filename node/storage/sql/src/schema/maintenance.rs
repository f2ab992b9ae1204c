//! `VACUUM` and `ANALYZE`.

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::change::missing_relation;
use super::names;
use super::sqlite_text::DROPPED_PREFIX;
use crate::catalog_store::store_error;
use crate::statement::Vacuum;
use crate::{Catalog, Complete, RelationKind, SqlError, statistics};

/// Carries out VACUUM or ANALYZE.
///
/// SQLite reuses the room of deleted rows by itself, so a plain VACUUM has nothing
/// to do; VACUUM FULL rewrites the file, alone and outside of transactions.
pub(crate) fn maintain(
    connection: &Connection,
    catalog: &Catalog,
    vacuum: &Vacuum,
    is_vacuum: bool,
) -> Result<Complete, SqlError> {
    for table in &vacuum.tables {
        let relation = catalog.relations.get(table).ok_or_else(|| missing_relation(table))?;
        if relation.kind == RelationKind::View && vacuum.tables.len() == 1 {
            // PostgreSQL warns and skips it.
            continue;
        }
    }
    if vacuum.full {
        erase_dropped_columns(connection, catalog).map_err(store_error)?;
        connection.execute_batch("VACUUM").map_err(store_error)?;
    }
    if vacuum.analyze {
        analyze(connection, catalog, &vacuum.tables)?;
    }
    let tag = if is_vacuum { "VACUUM" } else { "ANALYZE" };
    Ok(Complete { tag: tag.to_owned(), ..Complete::default() })
}

fn analyze(connection: &Connection, catalog: &Catalog, tables: &[String]) -> Result<(), SqlError> {
    let all = catalog.relations.values().filter(|relation| {
        relation.kind == RelationKind::Table
            && (tables.is_empty() || tables.contains(&relation.name))
    });
    super::atomically(connection, || statistics::analyze(connection, all.map(|it| &*it.name)))
}

/// Updates the rows that still hold values of dropped columns, which clears these.
fn erase_dropped_columns(connection: &Connection, catalog: &Catalog) -> rusqlite::Result<()> {
    // Rows may violate constraints that are NOT VALID.
    let enforce = |on: bool| {
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, on)?;
        connection.pragma_update(None, "ignore_check_constraints", !on)
    };
    for table in catalog.relations.values() {
        let Some(column) = table.columns.iter().rfind(|it| !it.generated) else { continue };
        let (name, column) = (names::quote(&table.name), names::quote(&column.name));
        for number in &table.row_format.dropped {
            let update = format!(
                "UPDATE {name} SET {column} = {column} WHERE {DROPPED_PREFIX}{number} IS NOT NULL"
            );
            let updated = enforce(false).and_then(|()| connection.execute_batch(&update));
            enforce(true).and(updated)?;
        }
    }
    Ok(())
}
