//! `LIKE` and `ILIKE`.

use std::ops::ControlFlow;

use sqlparser::ast::Expr;

use super::Analyzer;
use super::expression::{Expression, Form, is_volatile};
use super::scope::{Place, Scope};
use crate::walk::{Met, walk};
use crate::{PgType, SqlError};

/// Each one costs a pass over the statement at every execution.
const MAX_INDEXED_LIKES: usize = 32;

impl Analyzer<'_> {
    pub fn like(
        &mut self,
        expr: &Expr,
        pattern: &Expr,
        escape: Option<&Expr>,
        operator: &str,
        scope: Scope<'_>,
    ) -> Result<Expression, SqlError> {
        let value = self.expression(expr, scope)?;
        let mut escaped = self.expression(pattern, scope)?;
        if let Some(escape) = escape {
            let escape = self.expression(escape, scope)?;
            escaped = self.call_function("like_escape", vec![escaped, escape])?;
        }
        let key = index_key(&value, scope);
        let result = self.operator(operator, vec![value, escaped])?;
        if let (Some(key), Form::Sql(sql)) = (key, &result.form)
            && matches!(scope.place, Place::Where | Place::JoinCondition)
            && self.likes.len() < MAX_INDEXED_LIKES
            && escape.into_iter().chain([pattern]).all(reads_no_rows)
            && let Some(rest) = sql.strip_prefix(&format!("rung_like({key}, "))
            && let Some(pattern) = rest.strip_suffix(')').filter(|it| !is_volatile(it))
        {
            self.likes.insert((key, pattern.to_owned()));
        }
        Ok(result)
    }
}

/// The SQL of a string column that sorts by its bytes, or of its `lower` or `upper`.
fn index_key(value: &Expression, scope: Scope<'_>) -> Option<String> {
    let Form::Sql(sql) = &value.form else { return None };
    let folded = sql.strip_prefix("rung_lower(").or(sql.strip_prefix("rung_upper("));
    let name = folded.and_then(|it| it.strip_suffix(')')).unwrap_or(sql);
    let column =
        scope.from.relations.iter().flat_map(|it| &it.columns).find(|it| it.sql == name)?;
    let is_string = matches!(column.data_type.base, PgType::Text | PgType::Varchar);
    (is_string && column.origin.is_some()).then(|| sql.clone())
}

pub(super) fn reads_no_rows(expression: &Expr) -> bool {
    let visit = |met: Met<'_>| match met {
        Met::Query | Met::Expression(Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    };
    walk(expression, visit).is_continue()
}
