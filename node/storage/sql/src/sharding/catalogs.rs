//! The schema of one shard as another one takes it over.

use std::sync::Arc;

use rusqlite::{Connection, params};
use serde::{Deserialize, Serialize};

use crate::analyze::quoted;
use crate::catalog_store::shard::first_value;
use crate::catalog_store::{FIRST_OID, store_error};
use crate::{Catalog, Context, Relation, Sequence, SqlError, SqlState, schema};

/// Values so far up are taken for those of former shards.
const MAX_FORMER: u16 = 63;

#[derive(Serialize, Deserialize)]
struct CatalogForm {
    version: u64,
    relations: Vec<Relation>,
    sequences: Vec<Sequence>,
    next_oid: u32,
    /// The last change of the schema that is in it.
    changes: i64,
    /// See [`former_shards`].
    #[serde(default)]
    former: u16,
}

/// The schema as text.
pub(crate) fn write_catalog(
    connection: &Connection,
    catalog: &Catalog,
) -> Result<String, SqlError> {
    let meta = |key: &str| match catalog.version {
        // The first schema change creates the table.
        0 => Ok(None),
        _ => super::share::meta(connection, key),
    };
    let logical = |it: &Relation| Relation { row_format: Default::default(), ..it.clone() };
    let form = CatalogForm {
        version: catalog.version,
        relations: catalog.relations.values().map(|relation| logical(relation)).collect(),
        sequences: catalog.sequences.values().map(|sequence| (**sequence).clone()).collect(),
        next_oid: meta("next_oid")?.map_or(FIRST_OID, |oid| oid as u32),
        changes: match catalog.shard {
            None => 0,
            Some(_) => meta("changes")?.unwrap_or(0),
        },
        former: match meta("former")? {
            Some(former) => u16::try_from(former).unwrap_or(u16::MAX),
            None => 0,
        },
    };
    serde_json::to_string(&form)
        .map_err(|error| SqlError::new(SqlState::INTERNAL, error.to_string()))
}

fn read(text: &str) -> Result<CatalogForm, SqlError> {
    serde_json::from_str(text).map_err(|error| {
        SqlError::new(SqlState::DATA_CORRUPTED, format!("a schema cannot be read: {error}"))
    })
}

/// Reads what [`write_catalog`] has written.
///
/// # Errors
/// When it is something else.
pub fn read_catalog(text: &str) -> Result<Catalog, SqlError> {
    let form = read(text)?;
    let relations = form.relations.into_iter().map(|it| (it.name.clone(), Arc::new(it)));
    let sequences = form.sequences.into_iter().map(|it| (it.name.clone(), Arc::new(it)));
    Ok(Catalog {
        version: form.version,
        relations: relations.collect(),
        sequences: sequences.collect(),
        shard: Some(0),
        ..Catalog::default()
    })
}

/// Gives an empty database that schema. Gives the last change that is in it, and how many
/// shards there were formerly.
pub(crate) fn install(
    connection: &Connection,
    before: &Catalog,
    text: &str,
    context: &Context,
) -> Result<(i64, u16), SqlError> {
    if !before.relations.is_empty() || !before.sequences.is_empty() {
        let what = "a schema can only be imported into an empty database";
        return Err(SqlError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
    }
    adopt(connection, before, text, context)
}

/// As [`install`], for a database that has no relations but may have sequences.
pub(super) fn adopt(
    connection: &Connection,
    before: &Catalog,
    text: &str,
    context: &Context,
) -> Result<(i64, u16), SqlError> {
    schema::take_over(connection, before, read_catalog(text)?, context)?;
    let form = read(text)?;
    connection
        .execute("UPDATE _rung_meta SET value = ?1 WHERE key = 'next_oid'", params![form.next_oid])
        .map_err(store_error)?;
    Ok((form.changes, form.former))
}

/// How many shards the database had before it was one file again, as a backup or a dump: their
/// values are in its rows, and new shards must not give them again.
pub(crate) fn former_shards(connection: &Connection, catalog: &Catalog) -> Result<u16, SqlError> {
    let mut former = 0;
    for relation in catalog.relations.values() {
        for column in relation.columns.iter().filter(|column| column.sequence.is_some()) {
            let data_type = &column.data_type.base;
            let (end, lowest) = (first_value(0, data_type), first_value(MAX_FORMER, data_type));
            let (name, table) = (quoted(&column.name), quoted(&relation.name));
            let text = format!("SELECT min({name}) FROM {table} WHERE {name} BETWEEN ?1 AND ?2");
            let least: Option<i64> = connection
                .query_row(&text, [lowest, end - 1], |row| row.get(0))
                .map_err(store_error)?;
            let size = end - first_value(1, data_type);
            let shards = least.map_or(0, |least| (end - least + size - 1) / size);
            former = former.max(u16::try_from(shards).unwrap_or(0));
        }
    }
    Ok(former)
}
