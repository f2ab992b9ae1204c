//! Which columns a table is sharded by, as its comment declares.

use rusqlite::types::ValueRef;

use super::shard_key::{ShardKey, slot_of_values};
use crate::catalog::missing_relation;
use crate::{
    Catalog, Column, Constraint, ConstraintKind, Context, Index, PgType, Relation, SqlError,
    SqlState,
};

/// How the rows of a table are spread.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Spread {
    /// By these columns.
    Key(ShardKey),
    /// Every shard has all of them.
    Reference,
}

/// How the rows of a table are distributed.
pub fn spread_of(relation: &Relation) -> Option<Spread> {
    let spread = declared_in(relation.comment.as_deref()?)?;
    if let Spread::Key(key) = &spread
        && key.is_composite()
    {
        // Before format 8 only the first column of a list counted. The index shows which
        // key the rows were placed by.
        let first = ShardKey::single(&key.columns()[0]);
        let expression = [first.index_expression()];
        if relation.indexes.iter().any(|index| index.keys == expression) {
            return Some(Spread::Key(first));
        }
    }
    Some(spread)
}

/// The shard key of a table, if it has one.
pub fn key_of(relation: &Relation) -> Option<ShardKey> {
    match spread_of(relation)? {
        Spread::Key(key) => Some(key),
        Spread::Reference => None,
    }
}

/// The distribution that a comment declares.
pub(crate) fn declared_in(comment: &str) -> Option<Spread> {
    let lower = comment.to_ascii_lowercase();
    if lower.contains("shard: reference") {
        return Some(Spread::Reference);
    }
    let after = &comment[lower.find("shard key")? + "shard key".len()..];
    ShardKey::from_comment(after).map(Spread::Key)
}

/// The comment of a table, with another word on how it is spread.
pub fn comment_with(relation: &Relation, spread: Option<&Spread>) -> String {
    let comment = relation.comment.clone().unwrap_or_default();
    let lower = comment.to_ascii_lowercase();
    let begins = lower.find("shard key").or_else(|| lower.find("shard: reference"));
    let kept = comment[..begins.unwrap_or(comment.len())].trim_end();
    let new = match spread {
        None => return kept.to_owned(),
        Some(Spread::Key(key)) => format!("shard key: {key}"),
        Some(Spread::Reference) => "shard: reference".to_owned(),
    };
    if kept.is_empty() { new } else { format!("{kept} {new}") }
}

/// The slot of a key of a table, given as text.
///
/// # Errors
/// When the table is not spread by a key, or the text is none of its values.
pub fn slot_of_key(
    catalog: &Catalog,
    table: &str,
    key: &str,
    context: &Context,
) -> Result<u16, SqlError> {
    let relation = catalog.relation(table).ok_or_else(|| missing_relation(table))?;
    let columns = key_of(relation).ok_or_else(|| {
        let what = format!("\"{table}\" is not sharded by a key");
        SqlError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
    })?;
    let values = columns.parse_values(relation, key, context)?;
    slot_of_values(values.iter().map(ValueRef::from))
        .ok_or_else(|| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "invalid shard key value"))
}

/// Makes a table ready for what its comment says, or refuses that. Gives the index that is
/// needed, without a name and a number.
pub(crate) fn declare(relation: &Relation) -> Result<Option<Index>, SqlError> {
    let declared = relation.comment.as_deref().and_then(declared_in);
    let Some(Spread::Key(key)) = declared else { return Ok(None) };
    let refuse = |why: String, hint: &str| {
        let what = format!("\"{}\" cannot be sharded by \"{key}\": {why}", relation.name);
        Err(SqlError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, what).hint(hint))
    };
    for (position, name) in key.columns().iter().enumerate() {
        let subject = if key.is_composite() { format!("\"{name}\"") } else { "it".to_owned() };
        let Some(column) = relation.column(name) else {
            return refuse("there is no such column".to_owned(), "Specify a column of the table.");
        };
        if key.columns()[..position].contains(name) {
            return refuse(format!("{subject} is listed twice"), "List each column once.");
        }
        if !may_be_key(&column.data_type.base) {
            let hint = "A shard key must be an integer, a string or a UUID.";
            return refuse(format!("{subject} has an unsupported type"), hint);
        }
        let is_primary = relation.primary_key().is_some_and(|it| it.columns.contains(name));
        if !column.not_null && !is_primary {
            let hint = "ALTER TABLE ... ALTER COLUMN ... SET NOT NULL";
            return refuse(format!("{subject} may be null"), hint);
        }
    }
    if relation.primary_key().is_none() {
        return refuse("the table has no primary key".to_owned(), "Add a primary key.");
    }
    if let Some(constraint) = relation.keys().find(|it| !is_unique_by_itself(it, &key, relation)) {
        return refuse(
            format!("\"{}\" must be unique across all shards", constraint.name),
            "Add the key's column to it, or use a column whose values come from a sequence or \
             are UUIDs.",
        );
    }
    let keys = vec![key.index_expression()];
    Ok(Some(Index { oid: 0, name: String::new(), unique: false, keys, predicate: None }))
}

pub(crate) fn may_be_key(data_type: &PgType) -> bool {
    matches!(
        data_type,
        PgType::Int2 | PgType::Int4 | PgType::Int8 | PgType::Text | PgType::Varchar | PgType::Uuid
    )
}

/// Whether rows of different shards cannot clash.
fn is_unique_by_itself(constraint: &Constraint, key: &ShardKey, relation: &Relation) -> bool {
    let is_drawn =
        |column: &Column| column.sequence.is_some() || column.data_type.base == PgType::Uuid;
    let columns = constraint.columns.iter();
    let mut columns = columns.filter_map(|name| relation.column(name));
    key.columns().iter().all(|name| constraint.columns.contains(name)) || columns.any(is_drawn)
}

/// The tables that are spread by a key, those that others refer to first.
pub(crate) fn keyed_tables(catalog: &Catalog) -> Result<Vec<(&Relation, ShardKey)>, SqlError> {
    let mut left: Vec<(&Relation, ShardKey)> = Vec::new();
    for relation in catalog.relations.values() {
        if let Some(Spread::Key(key)) = spread_of(relation) {
            left.push((relation, key));
        }
    }
    let mut ordered: Vec<(&Relation, ShardKey)> = Vec::new();
    while !left.is_empty() {
        let names: Vec<&str> = left.iter().map(|(relation, _)| relation.name.as_str()).collect();
        let waits = |relation: &Relation| {
            relation.constraints.iter().any(|constraint| match &constraint.kind {
                ConstraintKind::ForeignKey { table, .. } => {
                    *table != relation.name && names.contains(&table.as_str())
                }
                _ => false,
            })
        };
        let Some(next) = left.iter().position(|(relation, _)| !waits(relation)) else {
            return Err(SqlError::not_supported(
                "sharding tables with circular foreign keys",
                "Drop one of the foreign keys.",
            ));
        };
        ordered.push(left.remove(next));
    }
    Ok(ordered)
}

/// Why a database cannot be spread as it is: a foreign key would refer to rows that other
/// shards have.
pub(crate) fn check_foreign_keys(catalog: &Catalog) -> Result<(), SqlError> {
    catalog.relations.values().try_for_each(|relation| check_foreign_keys_of(relation, catalog))
}

/// As [`check_foreign_keys`], for those of one table.
pub(crate) fn check_foreign_keys_of(
    relation: &Relation,
    catalog: &Catalog,
) -> Result<(), SqlError> {
    for constraint in &relation.constraints {
        let ConstraintKind::ForeignKey { table, columns, .. } = &constraint.kind else {
            continue;
        };
        let Some(other) = catalog.relation(table) else { continue };
        let is_near = match (spread_of(relation), spread_of(other)) {
            (_, Some(Spread::Reference)) | (None, None) => true,
            (Some(Spread::Key(own)), Some(Spread::Key(theirs))) => {
                let is_joined = |pair| constraint.columns.iter().zip(columns).any(|it| it == pair);
                own.columns().len() == theirs.columns().len()
                    && own.columns().iter().zip(theirs.columns()).all(is_joined)
            }
            _ => false,
        };
        if !is_near {
            let what = format!(
                "the foreign key \"{}\" of \"{}\" refers to rows of \"{table}\" that would be on \
                 other shards",
                constraint.name, relation.name
            );
            let hint = format!(
                "Shard both tables by the same key, make \"{table}\" a reference table, or drop \
                 the foreign key."
            );
            let state = SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE;
            return Err(SqlError::new(state, what).hint(hint));
        }
    }
    Ok(())
}
