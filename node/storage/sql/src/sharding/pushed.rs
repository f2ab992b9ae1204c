//! The clauses of a gathered read that shards evaluate, so that they return fewer rows. The node
//! that gathers the rows evaluates the whole statement again.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use rusqlite::types::Value;
use sqlparser::ast::{
    self, Distinct, Expr, GroupByExpr, LimitClause, OrderByKind, Query, Select, SelectItem,
    SetExpr, TableFactor,
};

use super::constants::Constants;
use super::key_of;
use super::route::{Reference, folded, relation_of, visit_references};
use crate::analyze::{quoted, quoted_string};
use crate::print::to_sql;
use crate::walk::{self, Met};
use crate::{Catalog, Column, PgType, Relation};

/// Functions that return the same on every shard, and again where the rows are gathered.
const STABLE_FUNCTIONS: &[&str] = &[
    "abs",
    "coalesce",
    "current_date",
    "current_timestamp",
    "date_trunc",
    "length",
    "lower",
    "now",
    "nullif",
    "upper",
];

/// Conditions of one table, and table references with their own conditions, that are sent to
/// shards. SQLite limits the depth of an expression.
const MAX_CONDITIONS: usize = 32;

/// A query that reads one sharded table and nothing else, with a WHERE clause that shards can
/// evaluate completely.
pub(super) struct Scan<'q, 'c> {
    pub query: &'q Query,
    pub select: &'q Select,
    pub table: &'c Relation,
}

impl<'q, 'c> Scan<'q, 'c> {
    pub fn of(query: &'q Query, catalog: &'c Catalog) -> Option<Self> {
        let SetExpr::Select(select) = &*query.body else { return None };
        let [from] = &select.from[..] else { return None };
        let TableFactor::Table { name, alias, args: None, .. } = &from.relation else {
            return None;
        };
        let table = relation_of(name, catalog).filter(|table| key_of(table).is_some())?;
        let mut queries = 0;
        let _ = walk::walk(query, |met| {
            queries += usize::from(matches!(met, Met::Query));
            ControlFlow::Continue(())
        });
        let is_unstable = |expression: &Expr| {
            matches!(expression, Expr::Function(function)
                if !STABLE_FUNCTIONS.contains(&&*function.name.to_string().to_lowercase()))
        };
        let is_scan = queries == 1
            && from.joins.is_empty()
            && alias.as_ref().is_none_or(|alias| alias.columns.is_empty())
            && select.distinct.as_ref().is_none_or(|it| matches!(it, Distinct::All))
            && !walk::has_expression(&select.selection, is_unstable);
        is_scan.then_some(Self { query, select, table })
    }

    /// The FROM and WHERE clauses, without the word FROM.
    pub fn source(&self) -> String {
        let condition = self.select.selection.as_ref().map(|it| format!(" WHERE {}", to_sql(it)));
        format!("{}{}", to_sql(&self.select.from[0]), condition.unwrap_or_default())
    }

    /// ORDER BY and LIMIT for each shard: the first rows of all are among the first rows of each.
    pub fn limit(&self, constants: &Constants<'_>) -> Option<String> {
        let Some(LimitClause::LimitOffset { limit: Some(limit), offset, .. }) =
            &self.query.limit_clause
        else {
            return None;
        };
        let is_plain = matches!(&self.select.group_by, GroupByExpr::Expressions(by, _) if by.is_empty())
            && self.select.having.is_none()
            && self.select.projection.iter().all(|item| {
                matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
                    || self.column_of(item).is_some()
            });
        if !is_plain {
            return None;
        }
        let count = |expression: &Expr| match constants.compared(expression, &PgType::Int8)? {
            Value::Integer(count) if count >= 0 => Some(count),
            _ => None,
        };
        let skipped = offset.as_ref().map_or(Some(0), |offset| count(&offset.value))?;
        let limit = count(limit)?.checked_add(skipped)?;
        let Some(order) = &self.query.order_by else { return Some(format!(" LIMIT {limit}")) };
        let OrderByKind::Expressions(items) = &order.kind else { return None };
        let items = items.iter().map(|item| {
            Some(format!("{}{}", quoted(&self.sort_column(&item.expr)?.name), item.options))
        });
        Some(format!(" ORDER BY {} LIMIT {limit}", items.collect::<Option<Vec<_>>>()?.join(", ")))
    }

    /// The column that an item of ORDER BY means. Output names take precedence over the table's.
    fn sort_column(&self, item: &Expr) -> Option<&'c Column> {
        let output = |name: &ast::Ident| {
            self.select.projection.iter().find(|item| {
                matches!(item, SelectItem::ExprWithAlias { alias, .. } if folded(alias) == folded(name))
            })
        };
        match item {
            Expr::Identifier(name) => match output(name) {
                Some(item) => self.column_of(item),
                None => self.column(item),
            },
            Expr::CompoundIdentifier(_) => self.column(item),
            _ => self.numbered(item),
        }
    }

    /// The column that a position in the select list means.
    pub fn numbered(&self, position: &Expr) -> Option<&'c Column> {
        let Expr::Value(value) = position else { return None };
        let ast::Value::Number(digits, _) = &value.value else { return None };
        let items = self.select.projection.get(..digits.parse().ok()?)?;
        let is_countable = items.iter().all(|item| {
            matches!(item, SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. })
        });
        self.column_of(items.last().filter(|_| is_countable)?)
    }

    fn column_of(&self, item: &SelectItem) -> Option<&'c Column> {
        match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                self.column(expr)
            }
            _ => None,
        }
    }

    /// The column of the table that an expression is.
    pub fn column(&self, expression: &Expr) -> Option<&'c Column> {
        match expression {
            Expr::Identifier(name) => self.table.column(&folded(name)),
            Expr::CompoundIdentifier(parts) => self.table.column(&folded(parts.last()?)),
            Expr::Nested(inner) => self.column(inner),
            _ => None,
        }
    }
}

/// By table name, a condition that every row satisfies which can affect the query. A table
/// without an entry is needed whole.
pub(super) fn filters(
    query: &Query,
    constants: &Constants<'_>,
    catalog: &Catalog,
) -> BTreeMap<String, String> {
    let mut references: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    visit_references(query, constants, catalog, |reference| {
        let filter = filter(&reference, constants);
        references.entry(&reference.relation.name).or_default().push(filter);
    });
    references.retain(|_, all| all.len() <= MAX_CONDITIONS && !all.iter().any(String::is_empty));
    references.into_iter().map(|(table, all)| (table.to_owned(), all.join(" OR "))).collect()
}

/// Empty if nothing restricts the reference.
fn filter(reference: &Reference<'_, '_>, constants: &Constants<'_>) -> String {
    let table = reference.relation;
    let key = key_of(table).and_then(|key| key.columns_of(table)).unwrap_or_default();
    let keys = key.into_iter().filter_map(|column| {
        // The value comes from a column of any width, or fits none.
        let base = match column.data_type.base {
            PgType::Int2 | PgType::Int4 => &PgType::Int8,
            ref other => other,
        };
        let [value] = &*reference.values(&column.name)? else { return None };
        let literal = quoted_string(&constants.text(value, base)?);
        Some(format!("{} = CAST({literal} AS {})", quoted(&column.name), base.sql_name()))
    });
    let comparisons = reference.comparisons().map(|(name, it)| format!("{} {it}", quoted(name)));
    keys.chain(comparisons).take(MAX_CONDITIONS).collect::<Vec<_>>().join(" AND ")
}
