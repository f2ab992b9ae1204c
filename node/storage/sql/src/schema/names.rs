//! How PostgreSQL chooses the names that were not given.

pub(super) use crate::parse::names::*;

use crate::{Catalog, SqlError, SqlState};

/// Refuses a name that the schema has already, or that SQLite or Rung keeps.
/// SQLite does not tell names by case, so two that differ by it alone are refused.
pub(super) fn check_new(catalog: &Catalog, name: &str) -> Result<(), SqlError> {
    let lower = name.to_lowercase();
    if lower.starts_with("sqlite_") || lower.starts_with("_rung_") {
        return Err(SqlError::not_supported(
            format!("the name \"{name}\""),
            "Names that begin with sqlite_ or _rung_ are reserved.",
        ));
    }
    match taken(catalog, name) {
        None => Ok(()),
        Some(other) if other == name => Err(SqlError::new(
            SqlState::DUPLICATE_TABLE,
            format!("relation \"{name}\" already exists"),
        )),
        Some(other) => Err(SqlError::not_supported(
            format!("the name \"{name}\" together with \"{other}\""),
            "Names must differ by more than letter case.",
        )),
    }
}

/// The name in the schema that is the same when case is ignored.
pub(super) fn taken<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a str> {
    let lower = name.to_lowercase();
    let relations = catalog.relations.values().flat_map(|relation| {
        std::iter::once(relation.name.as_str())
            .chain(relation.indexes.iter().map(|index| index.name.as_str()))
            .chain(relation.keys().map(|key| key.name.as_str()))
    });
    relations
        .chain(catalog.sequences.keys().map(String::as_str))
        .find(|other| other.to_lowercase() == lower)
}

/// `first_second_label`, cut so that it fits, and with a number if that is taken.
pub(super) fn choose(
    first: &str,
    second: &str,
    label: &str,
    is_taken: impl Fn(&str) -> bool,
) -> String {
    let mut suffix = String::new();
    let mut number = 0;
    loop {
        let name = compose(first, second, &format!("{label}{suffix}"));
        if !is_taken(&name) {
            return name;
        }
        number += 1;
        suffix = number.to_string();
    }
}

/// The longer of the two is cut first, as PostgreSQL's makeObjectName does.
fn compose(first: &str, second: &str, label: &str) -> String {
    let joints = if second.is_empty() { 1 } else { 2 };
    let available = MAXIMUM_BYTES.saturating_sub(label.len() + joints);
    let (mut a, mut b) = (first.len(), second.len());
    while a + b > available {
        if a > b {
            a -= 1;
        } else {
            b -= 1;
        }
    }
    let first = cut(first, a);
    match second {
        "" => format!("{first}_{label}"),
        _ => format!("{first}_{}_{label}", cut(second, b)),
    }
}

#[cfg(test)]
mod tests {
    use super::{choose, quote_if_needed};

    #[test]
    fn names_are_chosen_as_postgresql_chooses_them() {
        assert_eq!(choose("t", "a", "key", |_| false), "t_a_key");
        assert_eq!(choose("t", "", "pkey", |name| name == "t_pkey"), "t_pkey1");
        let long = choose(&"x".repeat(70), "column", "seq", |_| false);
        assert_eq!(long.len(), 63);
        assert!(long.ends_with("_column_seq"), "{long}");
    }

    #[test]
    fn names_are_quoted_where_postgresql_needs_it() {
        assert_eq!(quote_if_needed("orders_2"), "orders_2");
        assert_eq!(quote_if_needed("Order"), "\"Order\"");
        assert_eq!(quote_if_needed("order"), "\"order\"");
    }
}
