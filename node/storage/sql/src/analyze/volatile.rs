//! Evaluates volatile functions as often as PostgreSQL does.
//!
//! SQLite copies a subquery's expressions to where they are used, evaluates a search key once, and
//! computes the select list before it sorts. Some translations also repeat an operand.

use sqlparser::ast::{BinaryOperator, Expr, Function};

use super::Analyzer;
use super::calls::{contains_aggregate, contains_call, contains_window};
use super::expression::{Form, is_volatile};
use super::scope::{Place, Scope, schema_and_name};
use super::select::SelectText;
use super::translate::unnested;
use crate::SqlError;

const STORED: &str = "WITH _rung_f AS MATERIALIZED";

/// Whether an expression draws a new value at each evaluation, unlike a clock or `currval`.
pub(super) fn draws(sql: &str) -> bool {
    ["rung_random", "rung_nextval", "rung_setval"].iter().any(|name| sql.contains(name))
}

/// As [`draws`], outside of subqueries.
pub(super) fn draws_directly(expr: &Expr) -> bool {
    let names = ["random", "gen_random_uuid", "nextval", "setval"];
    contains_call(expr, &|call: &Function| {
        schema_and_name(&call.name).is_ok_and(|(_, name)| names.contains(&name.as_str()))
    })
}

pub(super) fn refusal(place: &str) -> SqlError {
    let hint = "Compute the value in a subquery in FROM, and use its column here.";
    SqlError::not_supported(format!("a random or sequence value in {place}"), hint)
}

/// Passes an operand that the translation repeats, unless that changes the result.
pub(super) fn repeatable(sql: String, place: &str) -> Result<String, SqlError> {
    if draws(&sql) { Err(refusal(place)) } else { Ok(sql) }
}

/// Makes SQLite compute each row of a volatile subquery once. `OFFSET` prevents flattening and
/// pushed conditions, and a common table expression retains its unused columns.
pub(super) fn fenced(query: String) -> String {
    if !is_volatile(&query) {
        return query;
    }
    format!("{STORED} (SELECT * FROM ({query}) LIMIT -1 OFFSET 0) SELECT * FROM _rung_f")
}

/// Makes the outermost fence compute rows on demand, so that a `LIMIT` stops it. In a join, SQLite
/// could then run it again for each row of another table.
pub(super) fn on_demand(sql: &str) -> String {
    sql.replacen(STORED, "WITH _rung_f AS", 1)
}

/// Makes SQLite test a condition for each row. `CASE` hides it from indexes, and one without
/// columns refers to all tables, so that it is tested after the joins.
pub(super) fn for_each_row(sql: String, expr: &Expr, scope: Scope<'_>) -> String {
    let is_term = matches!(scope.place, Place::Where | Place::JoinCondition)
        && !matches!(unnested(expr), Expr::BinaryOp { op: BinaryOperator::And, .. });
    if !is_term || !draws(&sql) || !draws_directly(expr) {
        return sql;
    }
    let tables = scope.from.relations.iter().filter(|_| super::like::reads_no_rows(expr));
    let columns = tables.filter_map(|it| it.columns.first());
    let columns: String = columns.flat_map(|it| [" || ", &it.sql]).collect();
    format!("(CASE WHEN 1 THEN {sql} ELSE NULL{columns} END)")
}

impl Analyzer<'_> {
    /// Moves outputs such as `nextval` into a query around the sorted one, so that they follow
    /// its order and its limit. Random values need not, because nobody can observe their order.
    pub fn postpone(&mut self, text: &mut SelectText, scope: Scope<'_>) -> Result<(), SqlError> {
        for (index, output) in text.columns.iter_mut().enumerate() {
            let (Form::Sql(sql), Some(source)) = (&output.expression.form, &output.source) else {
                continue;
            };
            let is_key = |key: &String| key.split(' ').next() == Some(&(index + 1).to_string());
            if !is_volatile(&sql.replace("rung_random", ""))
                || draws(sql) && !draws_directly(source)
                || text.order.iter().any(is_key)
                || contains_aggregate(source)
                || contains_window(source)
                || super::table_functions::set_returning(source).is_some()
            {
                continue;
            }
            let (alias, mut from, mut inputs) = (self.next_alias(), scope.from.clone(), Vec::new());
            let qualified = from.relations.iter_mut().flat_map(|it| &mut it.columns);
            for column in qualified.chain(from.visible.iter_mut().map(|it| &mut it.column)) {
                let name = format!("_rung_{alias}_{}_", inputs.len());
                inputs.push((std::mem::replace(&mut column.sql, name.clone()), name));
            }
            let outer = Scope::new(&from, Place::SelectList, scope.parent);
            output.expression = self.expression(source, outer)?;
            let value = self.sql_of(output.expression.clone())?;
            let inputs = inputs
                .iter()
                .filter(|(_, name)| value.contains(name))
                .map(|(sql, name)| format!("{sql} AS {name}"));
            text.postponed.push((index, inputs.collect()));
        }
        Ok(())
    }
}
