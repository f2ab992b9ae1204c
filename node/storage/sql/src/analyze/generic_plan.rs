//! Chooses between custom and generic plans, as PostgreSQL does for prepared statements.
//!
//! With histograms, SQLite plans a statement again for each set of parameters, which costs more
//! than a short query itself. A frequent statement whose values make no difference to its plan
//! therefore switches to a form that hides them from the planner.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use rusqlite::types::Value;
use rusqlite::{Connection, Statement, StatementStatus};

use super::probe::plan_lines;
use crate::catalog::regex_indexes::unquoted_offsets;

/// The executions with custom plans at first, and after the generic plan has proved unsuitable.
const FIRST_CUSTOM: u32 = 20;
const LATER_CUSTOM: u32 = 1_000;
/// So many custom plans in a row must equal the generic one.
const COMPARISONS: u32 = 5;

/// The state of one statement on one connection.
#[derive(Debug)]
pub(crate) struct GenericPlan {
    custom_left: AtomicU32,
    sql: OnceLock<String>,
}

impl Default for GenericPlan {
    fn default() -> Self {
        Self { custom_left: AtomicU32::new(FIRST_CUSTOM), sql: OnceLock::new() }
    }
}

impl GenericPlan {
    /// The form of `sql` to execute next.
    pub(crate) fn choose<'a>(&'a self, sql: &'a str) -> &'a str {
        if self.custom_left.load(Relaxed) == 0 { self.generic(sql) } else { sql }
    }

    /// Records an execution.
    pub(crate) fn record(
        &self,
        connection: &Connection,
        executed: &Statement<'_>,
        sql: &str,
        values: &[Value],
        was_slow: bool,
    ) {
        let plan = |sql| plan_lines(connection, sql, values).ok();
        let is_same = || plan(sql).is_some_and(|custom| Some(custom) == plan(self.generic(sql)));
        let left = match self.custom_left.load(Relaxed) {
            0 if was_slow => LATER_CUSTOM,
            left if left == 0 || executed.reset_status(StatementStatus::RePrepare) == 0 => return,
            left if left > COMPARISONS || is_same() => left - 1,
            _ => LATER_CUSTOM,
        };
        self.custom_left.store(left, Relaxed);
    }

    /// The planner does not look through a unary plus.
    fn generic(&self, sql: &str) -> &str {
        self.sql.get_or_init(|| replace_unquoted(sql, "?", "+?"))
    }
}

/// Replaces the occurrences that start outside string literals and quoted identifiers.
pub(crate) fn replace_unquoted(sql: &str, from: &str, to: &str) -> String {
    let (mut result, mut copied) = (String::new(), 0);
    for offset in unquoted_offsets(sql) {
        if offset >= copied && sql[offset..].starts_with(from) {
            result.extend([&sql[copied..offset], to]);
            copied = offset + from.len();
        }
    }
    result + &sql[copied..]
}
