//! The orders that stored values have where SQLite's own comparison is not it.

use std::cmp::Ordering;

use rusqlite::Connection;
use rusqlite::types::Value;

use crate::values::array::{self, ArrayValue};
use crate::values::interval::Interval;
use crate::values::{json, numeric};
use crate::{PgType, SqlError};

/// Makes the collations known to a connection.
pub(crate) fn register(connection: &Connection) -> rusqlite::Result<()> {
    connection.create_collation("rung_numeric", numeric::compare_stored)?;
    connection.create_collation("rung_interval", compare_intervals)?;
    connection.create_collation("rung_jsonb", compare_jsonb)?;
    for element in [PgType::Float8, PgType::Numeric, PgType::Interval, PgType::Jsonb, PgType::Char]
    {
        let name = PgType::Array(Box::new(element.clone())).collation().unwrap_or_default();
        connection.create_collation(name, move |a, b| compare_arrays(&element, a, b))?;
    }
    Ok(())
}

// A collation cannot fail: what is no stored form is ordered by its bytes, after all
// that is one.

fn compare_intervals(left: &str, right: &str) -> Ordering {
    match (Interval::from_stored(left), Interval::from_stored(right)) {
        (Some(left), Some(right)) => left.compare(&right),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => left.cmp(right),
    }
}

fn compare_jsonb(left: &str, right: &str) -> Ordering {
    if left == right {
        return Ordering::Equal;
    }
    match (json::parse(left), json::parse(right)) {
        (Ok(left), Ok(right)) => left.compare(&right),
        (Ok(_), Err(_)) => Ordering::Less,
        (Err(_), Ok(_)) => Ordering::Greater,
        (Err(_), Err(_)) => left.cmp(right),
    }
}

/// Compares two elements of an array by their values.
pub(crate) fn compare_elements(element: &PgType, left: &Value, right: &Value) -> Ordering {
    let (Value::Text(a), Value::Text(b)) = (left, right) else {
        return array::compare_items(left, right);
    };
    match element {
        PgType::Numeric => numeric::compare_stored(a, b),
        PgType::Interval => compare_intervals(a, b),
        PgType::Jsonb => compare_jsonb(a, b),
        PgType::Char => a.trim_end_matches(' ').cmp(b.trim_end_matches(' ')),
        _ => a.cmp(b),
    }
}

fn compare_arrays(element: &PgType, left: &str, right: &str) -> Ordering {
    if left == right {
        return Ordering::Equal;
    }
    match (ArrayValue::from_stored(left), ArrayValue::from_stored(right)) {
        (Ok(left), Ok(right)) => left.compare(&right, |a, b| compare_elements(element, a, b)),
        (Ok(_), Err(_)) => Ordering::Less,
        (Err(_), Ok(_)) => Ordering::Greater,
        (Err(_), Err(_)) => left.cmp(right),
    }
}

/// Refuses collations by which text would be compared otherwise than by its bytes.
///
/// # Errors
/// 0A000.
pub(crate) fn check(name: &str) -> Result<(), SqlError> {
    let plain = name.replace('"', "");
    match plain.strip_prefix("pg_catalog.").unwrap_or(&plain) {
        "C" | "POSIX" | "default" | "ucs_basic" | "C.UTF-8" => Ok(()),
        _ => Err(SqlError::not_supported(
            format!("collation {name}"),
            "Text is compared by its bytes: use \"C\".",
        )),
    }
}
