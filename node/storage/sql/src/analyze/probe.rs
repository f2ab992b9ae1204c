//! Asks SQLite about a translated statement.

use rusqlite::types::{FromSql, Value};
use rusqlite::{Connection, Statement};

pub(crate) fn plan_lines(
    connection: &Connection,
    sql: &str,
    values: &[Value],
) -> rusqlite::Result<Vec<String>> {
    let mut statement = connection.prepare(&format!("EXPLAIN QUERY PLAN {sql}"))?;
    bind(&mut statement, values)?;
    let mut depths: Vec<(i64, usize)> = Vec::new();
    let mut lines = Vec::new();
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        let (id, parent): (i64, i64) = (row.get(0)?, row.get(1)?);
        let step: String = row.get(3)?;
        let above = depths.iter().find(|(known, _)| *known == parent);
        let depth = above.map_or(0, |(_, depth)| depth + 1);
        depths.push((id, depth));
        let arrow = if depth == 0 { "" } else { "->  " };
        let indent = depth.saturating_sub(1) * 6 + if depth == 0 { 0 } else { 2 };
        lines.push(format!("{:indent$}{arrow}{step}", ""));
    }
    Ok(lines)
}

/// Selects a value that decides a plan. An error is left to the statement itself.
pub(crate) fn scalar<T: FromSql>(
    connection: &Connection,
    sql: &str,
    values: &[Value],
) -> Option<T> {
    let mut statement = connection.prepare_cached(&format!("SELECT {sql}")).ok()?;
    bind(&mut statement, values).ok()?;
    statement.raw_query().next().ok()??.get(0).ok()
}

/// Parameters that the statement does not mention have no place in SQLite's.
pub(crate) fn bind(statement: &mut Statement<'_>, values: &[Value]) -> rusqlite::Result<()> {
    let known = statement.parameter_count();
    for (index, value) in values.iter().take(known).enumerate() {
        statement.raw_bind_parameter(index + 1, value)?;
    }
    Ok(())
}
