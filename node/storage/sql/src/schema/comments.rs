//! `COMMENT ON`.

use sqlparser::ast::{CommentObject, ObjectName};

use super::change::{Change, missing_relation};
use super::{alter_table, names};
use crate::catalog::shard_key::ShardKey;
use crate::catalog::shard_keys;
use crate::{Constraint, ConstraintKind, Index, Relation, SqlError, SqlState};

pub(super) fn comment(
    change: &mut Change<'_>,
    object: CommentObject,
    name: &ObjectName,
    text: Option<&String>,
) -> Result<(), SqlError> {
    let text = text.filter(|text| !text.is_empty()).cloned();
    match object {
        CommentObject::Table | CommentObject::View => {
            let mut relation = (*change.relation(name)?).clone();
            relation.comment = text;
            spread(change, &mut relation)?;
            change.put(relation);
            Ok(())
        }
        CommentObject::Column => {
            let parts = names::parts(name)?;
            let (table, column) = match parts.as_slice() {
                [table, column] => (table, column),
                [schema, table, column] if schema == "public" => (table, column),
                _ => {
                    return Err(SqlError::new(
                        SqlState::SYNTAX_ERROR,
                        "column name must be qualified",
                    ));
                }
            };
            let relation =
                change.after.relations.get(table).ok_or_else(|| missing_relation(table))?;
            let mut relation = (**relation).clone();
            let index = alter_table::column_index(&relation, column)?;
            relation.columns[index].comment = text;
            change.put(relation);
            Ok(())
        }
        other => Err(SqlError::not_supported(
            format!("COMMENT ON {}", other.to_string().to_uppercase()),
            "Tables, views and columns can have comments.",
        )),
    }
}

/// The table as it will be once a dump is loaded. A dump has the comment before the primary key,
/// and turns `check_function_bodies` off to announce such forward references.
fn as_loaded(change: &Change<'_>, relation: &Relation) -> Relation {
    let mut loaded = relation.clone();
    let is_dump =
        change.context.settings.get("check_function_bodies").is_some_and(|it| it == "off");
    if is_dump && change.before.shard.is_none() && relation.primary_key().is_none() {
        let columns = relation.columns.iter().filter(|column| column.not_null);
        loaded.constraints.push(Constraint {
            oid: 0,
            name: String::new(),
            kind: ConstraintKind::PrimaryKey,
            columns: columns.map(|column| column.name.clone()).collect(),
            index_oid: None,
            not_valid: false,
        });
    }
    loaded
}

/// A comment may say that the table is spread over shards, for which it needs an index.
fn spread(change: &mut Change<'_>, relation: &mut Relation) -> Result<(), SqlError> {
    let is_indexed =
        |key: ShardKey| relation.indexes.iter().any(|index| index.keys == [key.index_expression()]);
    // A sharded table may have gained unique constraints since its key was declared.
    if change.before.shard.is_some() && shard_keys::key_of(relation).is_some_and(is_indexed) {
        return Ok(());
    }
    let wanted = shard_keys::declare(&as_loaded(change, relation))?;
    let is_ours = |index: &Index| index.keys.iter().any(|key| key.starts_with("rung_slot("));
    let is_there = |wanted: &Index| relation.indexes.iter().any(|index| index.keys == wanted.keys);
    match wanted {
        Some(wanted) if is_there(&wanted) => {}
        Some(wanted) => {
            relation.indexes.retain(|index| !is_ours(index));
            let name = names::choose(&relation.name, "shard", "idx", |name| change.is_taken(name));
            relation.indexes.push(Index { oid: change.oid()?, name, ..wanted });
        }
        None => relation.indexes.retain(|index| !is_ours(index)),
    }
    Ok(())
}
