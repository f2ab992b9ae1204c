//! Adds the range of its prefix to a `LIKE`, so that it can use an index.
//!
//! This happens at execution, because the pattern is usually a parameter. A range for a pattern
//! without a prefix would make the planner prefer an index that excludes nothing.

use rusqlite::Connection;
use rusqlite::types::Value;

use crate::analyze::Plan;
use crate::analyze::generic_plan::replace_unquoted;
use crate::analyze::probe::scalar;

/// SQLite's limit.
const MAX_PARAMETERS: usize = 32_766;

/// The statement with ranges, and its values. `None` if no pattern has a prefix.
pub(super) fn with_ranges(
    connection: &Connection,
    plan: &Plan,
    values: &[Value],
) -> Option<(String, Vec<Value>)> {
    let mut result = None;
    for (value, pattern) in plan.likes.iter().take(MAX_PARAMETERS.saturating_sub(values.len()) / 2)
    {
        let Some(range) = scalar::<String>(connection, pattern, values).and_then(|it| range(&it))
        else {
            continue;
        };
        let (sql, values) = result.get_or_insert_with(|| (plan.sql.clone(), values.to_vec()));
        values.extend(range.map(Value::Text));
        let (like, end) = (format!("rung_like({value}, {pattern})"), values.len());
        let bounded = format!("({value} >= ?{} AND {value} < ?{end} AND {like})", end - 1);
        *sql = replace_unquoted(sql, &like, &bounded);
    }
    result
}

/// The pattern's fixed prefix, and a string above all that start with it.
fn range(pattern: &str) -> Option<[String; 2]> {
    let (mut prefix, mut characters) = (String::new(), pattern.chars());
    while let Some(character) = characters.next().filter(|it| !matches!(it, '%' | '_')) {
        prefix.push(if character == '\\' { characters.next()? } else { character });
    }
    let mut end = prefix.clone();
    let successor = (end.pop()?..=char::MAX).nth(1)?;
    end.push(successor);
    Some([prefix, end])
}
