//! The text format of values that may contain OID aliases, such as `regclass`.

use rusqlite::types::{Value, ValueRef};

use super::functions::name_shown;
use crate::values::array::{self, ArrayValue};
use crate::{Catalog, Context, PgType, SqlError, TypeUse, encode_text};

/// The inverse of [`resolve_names`](crate::catalog::oids::resolve_names) for one value.
pub(super) fn name_of_oid(
    value: Value,
    base: &PgType,
    catalog: &Catalog,
) -> Result<Value, SqlError> {
    let Value::Integer(oid) = value else { return Ok(value) };
    Ok(Value::Text(name_shown(catalog, base, oid).unwrap_or_else(|| oid.to_string())))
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
