//! Resolves the names of relations and types to OIDs.

use rusqlite::types::Value;

use super::system_relations;
use crate::catalog::missing_relation;
use crate::parse::parse_type;
use crate::parse::types::type_use;
use crate::values::array::ArrayValue;
use crate::{Catalog, PgType, SqlError, SqlState};

/// A name as statements write it, perhaps with a schema and quotes.
pub(crate) fn name_parts(name: &str) -> Result<Vec<String>, SqlError> {
    let invalid = || SqlError::new(SqlState::INVALID_NAME, "invalid name syntax");
    let (mut parts, mut part) = (Vec::new(), String::new());
    let mut characters = name.trim().chars().peekable();
    loop {
        if characters.next_if_eq(&'"').is_some() {
            loop {
                match characters.next().ok_or_else(invalid)? {
                    '"' if characters.next_if_eq(&'"').is_some() => part.push('"'),
                    '"' => break,
                    character => part.push(character),
                }
            }
        } else {
            while let Some(character) = characters.next_if(|c| *c != '.') {
                part.extend(character.to_lowercase());
            }
        }
        if part.is_empty() {
            return Err(invalid());
        }
        parts.push(std::mem::take(&mut part));
        match characters.next() {
            None => return Ok(parts),
            Some('.') => {}
            Some(_) => return Err(invalid()),
        }
    }
}

/// The oid of a relation, index or sequence by its name.
pub(crate) fn find_relation(catalog: &Catalog, name: &str) -> Result<Option<u32>, SqlError> {
    let parts = name_parts(name)?;
    let (schema, name) = match parts.as_slice() {
        [name] => (None, name),
        [schema, name] | [_, schema, name] => (Some(schema.as_str()), name),
        _ => return Err(SqlError::new(SqlState::INVALID_NAME, "improper relation name")),
    };
    let system = || system_relations::find(schema, name).map(|system| system.relation.oid);
    if schema.is_some_and(|schema| schema != "public") {
        return Ok(system());
    }
    let own = catalog
        .relations
        .get(name)
        .map(|relation| relation.oid)
        .or_else(|| catalog.sequences.get(name).map(|sequence| sequence.oid))
        .or_else(|| {
            let relation = catalog.relation_of_index(name)?;
            let key =
                relation.keys().find(|key| key.name == *name).map(|key| key.index_oid.unwrap_or(0));
            let mut visible = relation.indexes.iter().filter(|index| !index.is_internal());
            key.or_else(|| Some(visible.find(|index| index.name == *name)?.oid))
        });
    Ok(if schema.is_none() { system().or(own) } else { own })
}

/// The oid of a relation, index or sequence as a statement names it, or by its number.
///
/// # Errors
/// 42P01 if there is none.
pub(crate) fn relation_oid(catalog: &Catalog, name: &str) -> Result<u32, SqlError> {
    if name == "-" {
        return Ok(0);
    }
    if let Ok(oid) = name.trim().parse::<u32>() {
        return Ok(oid);
    }
    find_relation(catalog, name)?.ok_or_else(|| missing_relation(name))
}

/// Replaces the names that decoding has left in an OID alias, or in an array of them, by OIDs.
pub(crate) fn resolve_names(
    value: Value,
    base: &PgType,
    catalog: &Catalog,
) -> Result<Value, SqlError> {
    let Value::Text(text) = &value else { return Ok(value) };
    match base {
        PgType::Regclass => Ok(relation_oid(catalog, text)?.into()),
        PgType::Regtype => Ok(type_use(&parse_type(text)?)?.base.oid().into()),
        PgType::Array(element) if element.is_named_oid() => {
            map_array(text, |item| resolve_names(item, element, catalog))
        }
        _ if base.is_named_oid() => Err(SqlError::not_supported(
            format!("a name as a parameter or array element of type {}", base.name()),
            "Pass it as text, and cast that.",
        )),
        _ => Ok(value),
    }
}

pub(crate) fn map_array(
    stored: &str,
    convert: impl Fn(Value) -> Result<Value, SqlError>,
) -> Result<Value, SqlError> {
    let mut array = ArrayValue::from_stored(stored)?;
    array.items = array.items.drain(..).map(convert).collect::<Result<_, _>>()?;
    Ok(Value::Text(array.to_stored()))
}
