//! The columns that a table is sharded by, and the slot of their values.

use std::fmt;

use rusqlite::types::{Value, ValueRef};

use crate::parse::names::quote_if_needed;
use crate::values::slots::{combined_slot, slot_of};
use crate::values::{decode_text, encode_text};
use crate::{Column, Context, Relation, SqlError, SqlState};

/// One or more column names. Their order is part of the key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardKey(Vec<String>);

impl ShardKey {
    /// A key of one column.
    pub fn single(column: impl Into<String>) -> Self {
        Self(vec![column.into()])
    }

    /// A key from column names separated by commas, as `ctl shard key` takes them.
    pub fn from_list(list: &str) -> Self {
        Self(list.split(',').map(|name| name.trim().to_owned()).collect())
    }

    /// Parses what follows `shard key` in a comment. Prose may follow the key, so a word after
    /// a comma counts as a column only if no other word follows it.
    pub(crate) fn from_comment(text: &str) -> Option<Self> {
        fn name(text: &str) -> (&str, &str) {
            let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
            (&text[..end], text[end..].trim_start_matches(['"', ' ']))
        }
        let (first, mut rest) = name(text.trim_start_matches([':', ' ', '(', '"']));
        if first.is_empty() {
            return None;
        }
        let mut columns = vec![first.to_owned()];
        while let Some(after_comma) = rest.strip_prefix(',') {
            let (next, after) = name(after_comma.trim_start_matches([' ', '"']));
            if next.is_empty() || after.starts_with(char::is_alphanumeric) {
                break;
            }
            columns.push(next.to_owned());
            rest = after;
        }
        Some(Self(columns))
    }

    /// The column names; never empty.
    pub fn columns(&self) -> &[String] {
        &self.0
    }

    pub fn contains(&self, column: &str) -> bool {
        self.0.iter().any(|name| name == column)
    }

    pub fn is_composite(&self) -> bool {
        self.0.len() > 1
    }

    /// The key with one column renamed.
    #[must_use]
    pub fn renamed(&self, old: &str, new: &str) -> Self {
        Self(self.0.iter().map(|name| if name == old { new } else { name }.to_owned()).collect())
    }

    /// The key's columns in a table, or `None` if one is missing.
    pub fn columns_of<'r>(&self, relation: &'r Relation) -> Option<Vec<&'r Column>> {
        self.0.iter().map(|name| relation.column(name)).collect()
    }

    /// The expression for the slot of a row in PostgreSQL's dialect, as the table's index has it.
    pub fn index_expression(&self) -> String {
        self.expression(quote_if_needed)
    }

    /// The expression for the slot of a row in SQLite's dialect.
    pub(crate) fn slot_sql(&self) -> String {
        self.expression(crate::parse::names::quote)
    }

    fn expression(&self, quote: fn(&str) -> String) -> String {
        self.0.iter().fold(String::new(), |inner, name| match inner.is_empty() {
            true => format!("rung_slot({})", quote(name)),
            false => format!("rung_slot({inner}, {})", quote(name)),
        })
    }

    /// Parses a key value. Those of a composite key are one CSV record: `42,"a, b"`.
    pub(crate) fn parse_values(
        &self,
        relation: &Relation,
        text: &str,
        context: &Context,
    ) -> Result<Vec<Value>, SqlError> {
        let fields = if self.is_composite() { csv_fields(text) } else { vec![text.to_owned()] };
        let columns = self.columns_of(relation).filter(|columns| columns.len() == fields.len());
        let columns = columns.ok_or_else(|| {
            let message = format!("the shard key of \"{}\" is ({self})", relation.name);
            SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                .hint("Specify one value for each column, separated by commas.")
        })?;
        let values = columns.iter().zip(&fields);
        values.map(|(it, field)| decode_text(field.as_bytes(), &it.data_type, context)).collect()
    }

    /// The inverse of [`ShardKey::parse_values`].
    pub(crate) fn format_values(
        &self,
        relation: &Relation,
        values: &[Value],
        context: &Context,
    ) -> Option<String> {
        let mut fields = Vec::new();
        for (column, value) in self.columns_of(relation)?.into_iter().zip(values) {
            let mut text = Vec::new();
            encode_text(&mut text, value.into(), &column.data_type, context).ok()?;
            let text = String::from_utf8(text).ok()?;
            fields.push(match self.is_composite() && text.contains([',', '"']) {
                true => format!("\"{}\"", text.replace('"', "\"\"")),
                false => text,
            });
        }
        Some(fields.join(","))
    }
}

impl fmt::Display for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(", "))
    }
}

/// The slot of a row, from the stored values of its key columns in the key's order. `None` if a
/// value is NULL or of a type that no key has.
pub(crate) fn slot_of_values<'v>(values: impl IntoIterator<Item = ValueRef<'v>>) -> Option<u16> {
    let mut values = values.into_iter();
    let first = slot_of(values.next()?)?;
    values.try_fold(first, combined_slot)
}

fn csv_fields(record: &str) -> Vec<String> {
    let (mut fields, mut field, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut characters = record.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => field.push('"'),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::sharding::tests::{execute, file, rows_of};
    use crate::sharding::{Spread, slot_of_key, spread_of};

    const SCHEMA: &str = "
        CREATE TABLE events (region text, tenant int, id uuid, PRIMARY KEY (region, tenant, id));
        COMMENT ON TABLE events IS 'shard key: tenant, region'";

    fn events() -> Arc<Relation> {
        Arc::clone(file(SCHEMA).catalog().unwrap().relation("events").unwrap())
    }

    #[test]
    fn a_comment_lists_columns_and_may_continue_with_prose() {
        for (comment, key) in [
            (": a", "a"),
            (": a, b", "a, b"),
            (" (a,b, c) since 2020", "a, b, c"),
            (": \"a\", \"B\". Never changes", "a, B"),
            (": a, set by the importer", "a"),
            (": a,", "a"),
        ] {
            assert_eq!(ShardKey::from_comment(comment).unwrap().to_string(), key, "{comment}");
        }
        assert_eq!(ShardKey::from_comment(": "), None);
    }

    #[test]
    fn the_index_and_the_router_compute_the_same_stable_slot() {
        let mut file = file(SCHEMA);
        execute(&mut file, "INSERT INTO events VALUES ('eu, west', 42, gen_random_uuid())")
            .unwrap();
        let (catalog, context) = (file.catalog().unwrap(), Context::new("", ""));
        let slot = slot_of_key(&catalog, "events", "42,\"eu, west\"", &context).unwrap();
        assert_eq!(slot, 15_330, "stored rows depend on it");
        let key = ShardKey::from_list("tenant,region");
        let query = format!("SELECT 1 FROM events WHERE {} = {slot}", key.index_expression());
        assert_eq!(rows_of(&mut file, &query).unwrap().1, 1);
        let explain =
            format!("EXPLAIN QUERY PLAN SELECT * FROM events WHERE {} = 1", key.slot_sql());
        let plan: String = file.connection().query_row(&explain, [], |row| row.get(3)).unwrap();
        assert!(plan.contains("events_shard_idx"), "{plan}");
        let error = slot_of_key(&catalog, "events", "42", &context).unwrap_err();
        assert_eq!(error.state, SqlState::INVALID_PARAMETER_VALUE);
    }

    #[test]
    fn a_table_that_is_indexed_by_the_first_listed_column_keeps_that_key() {
        let mut table = (*events()).clone();
        table.indexes[0].keys = vec!["rung_slot(tenant)".to_owned()];
        assert_eq!(spread_of(&table), Some(Spread::Key(ShardKey::single("tenant"))));
    }

    #[test]
    fn every_column_of_a_composite_key_is_checked() {
        let mut file =
            file("CREATE TABLE t (a int, b int, c int, d date NOT NULL, PRIMARY KEY (a, b))");
        for key in ["a, missing", "a, c", "a, b, d", "a, a"] {
            let comment = format!("COMMENT ON TABLE t IS 'shard key: {key}'");
            assert_eq!(execute(&mut file, &comment).unwrap_err().state.0, "55000", "{key}");
        }
        execute(&mut file, "COMMENT ON TABLE t IS 'shard key: b, a'").unwrap();
    }

    #[test]
    fn formatted_values_parse_back() {
        let (table, context) = (events(), Context::new("", ""));
        let key = ShardKey::from_list("tenant, region");
        proptest!(|(tenant in any::<i32>(), region in "[a-c,\" é]{0,8}")| {
            let _ = (ShardKey::from_comment(&region), key.parse_values(&table, &region, &context));
            let values = vec![Value::Integer(tenant.into()), Value::Text(region)];
            let text = key.format_values(&table, &values, &context).unwrap();
            prop_assert_eq!(key.parse_values(&table, &text, &context).unwrap(), values);
        });
    }
}
