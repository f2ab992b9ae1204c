//! Gives a relation of an earlier release the current translation and collations.

use rusqlite::Connection;

use super::change::Change;
use super::{apply, atomically, finish, sqlite_text};
use crate::catalog_store::{self, store_error};
use crate::{Catalog, Context, Relation, RelationKind, SqlError};

/// Returns the new catalog. After an error, such as for duplicates, nothing has changed.
pub(crate) fn upgrade(
    connection: &Connection,
    before: &Catalog,
    relation: &Relation,
) -> Result<Catalog, SqlError> {
    let context = Context::new("", "");
    let (mut change, mut after) = (Change::new(connection, before, &context), relation.clone());
    after.row_format.has_collations = true;
    let mut texts = vec![match after.kind {
        RelationKind::Table => sqlite_text::table(&after, &after.name, true, before, &context)?,
        RelationKind::View => sqlite_text::view(&after, before, &context)?,
    }];
    for index in &after.indexes {
        texts.push(sqlite_text::index(&after, index, before, &context)?);
    }
    change.put(after);
    let pairs = |query: &str| -> rusqlite::Result<Vec<(String, String)>> {
        connection.prepare(query)?.query_map([&relation.name], |row| row.try_into())?.collect()
    };
    atomically(connection, || {
        let stored = "SELECT name, sql FROM sqlite_schema WHERE tbl_name = ?1 AND sql NOT NULL";
        let stored = pairs(stored).map_err(store_error)?;
        // A timestamp literal was read in its author's time zone, and must retain that value.
        let shape = |text: &str| text.replace(|it: char| it.is_ascii_digit(), "");
        if texts.iter().all(|text| stored.iter().any(|(_, old)| shape(old) == shape(text))) {
            return catalog_store::save(connection, before, &change.after);
        }
        let collations = "SELECT i.name, group_concat(k.coll) FROM pragma_index_list(?1) i, \
            pragma_index_xinfo(i.name) k GROUP BY 1";
        let old = pairs(collations).map_err(store_error)?;
        finish(&mut change)?;
        let new = pairs(collations).map_err(store_error)?;
        let mut reordered = new.iter().filter(|index| !old.contains(index));
        reordered.try_for_each(|(name, _)| apply::reindex(connection, name))
    })?;
    Ok(Catalog { version: before.version + 1, ..change.after })
}
