//! A second plan for `ORDER BY ... LIMIT`.
//!
//! SQLite's planner ignores that a limit ends a scan in index order early, so it may sort a large
//! part of a table instead. After such an execution, a query first looks only at the start of the
//! index. If that fills the limit, no later row can be part of the result.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rusqlite::Connection;
use rusqlite::types::Value;

use super::probe::{plan_lines, scalar};
use crate::analyze::{is_volatile, quoted};
use crate::catalog::split_key;
use crate::parse::names::quote_if_needed;
use crate::{Column, Relation};

/// The index entries to look at for each requested row, and in total.
const ENTRIES_PER_ROW: u32 = 100;
const MAX_ENTRIES: u32 = 20_000;

/// The first sort key of a query without grouping.
pub(crate) struct SortKey<'a> {
    pub sql: &'a str,
    pub table: &'a Relation,
    pub column: &'a Column,
    pub descends: bool,
    /// Whether the key can be NULL, and such rows come first.
    pub starts_with_nulls: bool,
}

#[derive(Debug)]
pub(crate) struct TopRows {
    /// The query, restricted to the start of the index.
    restricted: String,
    /// Selects whether it has the full result.
    check: String,
    is_preferred: AtomicBool,
}

impl TopRows {
    /// `head` is the query up to where another condition can follow. The clauses are the rest.
    pub fn new(
        head: &str,
        order_clause: &str,
        limit_clause: &str,
        key: &SortKey<'_>,
    ) -> Option<Self> {
        let counts = limit_clause.strip_prefix(" LIMIT ").filter(|it| !it.contains("SELECT"))?;
        let (limit, offset) = counts.split_once(" OFFSET ").unwrap_or((counts, "0"));
        let (table, column) = (quoted(&key.table.name), quoted(&key.column.name));
        let (precedes, direction) = if key.descends { (">", "DESC") } else { ("<", "ASC") };
        // The likelihood makes the planner choose the index.
        let restricted = format!(
            "{head} likelihood({} {precedes} (SELECT {column} FROM {table} \
             WHERE {column} IS NOT NULL ORDER BY 1 {direction} \
             LIMIT 1 OFFSET min({ENTRIES_PER_ROW} * ({limit} + {offset}), {MAX_ENTRIES})), \
             0.0000001){order_clause}{limit_clause}",
            key.sql
        );
        let mut check = format!("(SELECT count(*) FROM ({restricted})) = {limit}");
        if key.starts_with_nulls {
            check += &format!(" AND NOT EXISTS ({head} {} IS NULL)", key.sql);
        }
        let is_safe = !is_volatile(&restricted) && !restricted.contains(" OVER ");
        (is_safe && key.is_indexed()).then(|| Self {
            restricted,
            check,
            is_preferred: false.into(),
        })
    }

    /// The restricted query, if it is worth trying and has the full result.
    pub(crate) fn choose(&self, connection: &Connection, values: &[Value]) -> Option<&str> {
        (self.is_preferred.load(Relaxed) && scalar::<bool>(connection, &self.check, values)?)
            .then_some(self.restricted.as_str())
    }

    /// Records an execution of the unrestricted query.
    pub(crate) fn record(
        &self,
        connection: &Connection,
        sql: &str,
        values: &[Value],
        was_slow: bool,
    ) {
        let sorts =
            |lines: Vec<String>| lines.iter().any(|it| it == "USE TEMP B-TREE FOR ORDER BY");
        let is_preferred = was_slow && plan_lines(connection, sql, values).ok().is_none_or(sorts);
        self.is_preferred.store(is_preferred, Relaxed);
    }
}

impl SortKey<'_> {
    fn is_indexed(&self) -> bool {
        let (table, name) = (self.table, &self.column.name);
        let full = table.indexes.iter().filter(|index| index.predicate.is_none());
        table.keys().any(|key| key.columns.first() == Some(name))
            || full
                .filter_map(|it| it.keys.first())
                .any(|it| split_key(it).0 == quote_if_needed(name))
    }
}
