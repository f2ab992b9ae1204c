//! The text format of values that may contain OID aliases, such as `regclass`.

use rusqlite::types::{Value, ValueRef};

use super::functions::{name_shown, relation_oid};
use crate::analyze::type_use;
use crate::parse::parse_type;
use crate::values::array::{self, ArrayValue};
use crate::{Catalog, Context, PgType, SqlError, TypeUse, encode_text};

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

/// The inverse of [`resolve_names`] for one value.
pub(super) fn name_of_oid(
    value: Value,
    base: &PgType,
    catalog: &Catalog,
) -> Result<Value, SqlError> {
    let Value::Integer(oid) = value else { return Ok(value) };
    Ok(Value::Text(name_shown(catalog, base, oid).unwrap_or_else(|| oid.to_string())))
}

pub(super) fn map_array(
    stored: &str,
    convert: impl Fn(Value) -> Result<Value, SqlError>,
) -> Result<Value, SqlError> {
    let mut array = ArrayValue::from_stored(stored)?;
    array.items = array.items.drain(..).map(convert).collect::<Result<_, _>>()?;
    Ok(Value::Text(array.to_stored()))
}

/// Like [`encode_text`], but writes each OID alias as the name of its object.
pub(crate) fn encode_with_names(
    out: &mut Vec<u8>,
    value: ValueRef<'_>,
    data_type: &TypeUse,
    catalog: &Catalog,
    context: &Context,
) -> Result<(), SqlError> {
    if let ValueRef::Integer(oid) = value
        && let Some(name) = name_shown(catalog, &data_type.base, oid)
    {
        out.extend_from_slice(name.as_bytes());
        return Ok(());
    }
    if let PgType::Array(element) = &data_type.base
        && element.is_named_oid()
        && let Ok(stored) = value.as_str()
    {
        let element = TypeUse { base: PgType::clone(element), modifier: -1 };
        return array::write_text(out, &ArrayValue::from_stored(stored)?, |out, item| {
            encode_with_names(out, item.into(), &element, catalog, context)
        });
    }
    encode_text(out, value, data_type, context)
}
