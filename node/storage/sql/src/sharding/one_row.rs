//! Statements that write one row and name it by its primary key, as mappers do. Where the row
//! is, only its shard key says: it is written back with the others, or has to be asked for.

use rusqlite::types::Value;
use sqlparser::ast::{
    self, AssignmentTarget, BinaryOperator, Expr, FromTable, ObjectName, SetExpr, TableFactor,
};

use super::Given;
use super::route::{constant, folded, relation_of};
use crate::parse::{parse_expression, parse_whole};
use crate::statement::{Body, Statement};
use crate::values::encode_text;
use crate::{Catalog, Column, PgType};

/// See the [module](self).
pub struct OneRow {
    ast: ast::Statement,
    table: String,
    key: Column,
    /// What its primary key is, as a condition.
    row: String,
    /// Whether it can be one row only.
    pub is_single: bool,
    /// The key that the row has afterwards, as text, if the statement says so.
    pub written_back: Option<String>,
}

impl OneRow {
    /// Nothing if it is another statement, or names the shard key by itself.
    pub fn of(statement: &Statement, given: &Given<'_>, catalog: &Catalog) -> Option<Self> {
        let Body::Statement(known) = statement.body() else { return None };
        let (table, condition) = parts(known)?;
        let relation = relation_of(table, catalog)?;
        let key = super::route::single_key(relation)?;
        let key = relation.column(&key)?;
        if !equal(condition, &key.name).is_empty() {
            return None;
        }
        let whole = statement.with_literals().ok()?;
        let Body::Statement(ast) = whole.body() else { return None };
        let (_, condition) = parts(ast)?;
        let text = |value: &Expr, column: &Column| {
            as_text(&constant(value, column, &whole, given)?, column, given)
        };
        let (mut row, mut is_single) = (Vec::new(), true);
        for name in &relation.primary_key()?.columns {
            let (column, values) = (relation.column(name)?, equal(condition, name));
            let values: Vec<String> =
                values.iter().map(|value| text(value, column)).collect::<Option<_>>()?;
            is_single &= values.len() == 1;
            if values.is_empty() {
                return None;
            }
            row.push(format!("{} IN ({})", quoted(name), values.join(", ")));
        }
        let written_back = match assigned(ast, &key.name) {
            // Of several rows some may have another key.
            Some(_) if !is_single => return None,
            Some(value) => Some(text(value, key)?),
            None => None,
        };
        let (table, row) = (quoted(&relation.name), row.join(" AND "));
        let (ast, key) = (ast.as_ref().clone(), key.clone());
        Some(Self { ast, table, key, row, is_single, written_back })
    }

    /// Asks for the shard keys of the rows.
    pub fn question(&self) -> String {
        format!("SELECT DISTINCT {} FROM {} WHERE {}", quoted(&self.key.name), self.table, self.row)
    }

    /// Finds rows that have another key than this one.
    pub fn others(&self, key: &str) -> String {
        format!("{} AND {} <> {key}", self.question(), quoted(&self.key.name))
    }

    /// A shard key as the text of a constant.
    pub fn constant(value: &str) -> String {
        format!("'{}'", value.replace('\'', "''"))
    }

    /// The statement about rows with that key: one of those of this table if nothing is known.
    pub fn with(mut self, key: Option<&str>) -> Option<Statement> {
        let any = match self.key.data_type.base {
            PgType::Uuid => "'00000000-0000-0000-0000-000000000000'",
            PgType::Int2 | PgType::Int4 | PgType::Int8 => "'0'",
            _ => "''",
        };
        let condition = format!("{} = {}", quoted(&self.key.name), key.unwrap_or(any));
        let selection = selection(&mut self.ast)?;
        *selection = Some(Expr::BinaryOp {
            left: Box::new(Expr::Nested(Box::new(selection.take()?))),
            op: BinaryOperator::And,
            right: Box::new(parse_expression(&condition).ok()?),
        });
        parse_whole(&self.ast.to_string()).ok()
    }
}

/// The only table of a statement that writes or locks rows, and what says which.
fn parts(ast: &ast::Statement) -> Option<(&ObjectName, &Expr)> {
    let (tables, condition) = match ast {
        ast::Statement::Update(update) if update.from.is_none() => {
            (std::slice::from_ref(&update.table), &update.selection)
        }
        ast::Statement::Delete(delete) if delete.using.is_none() => {
            let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
            (&from[..], &delete.selection)
        }
        ast::Statement::Query(query) if !query.locks.is_empty() => match &*query.body {
            SetExpr::Select(select) => (&select.from[..], &select.selection),
            _ => return None,
        },
        _ => return None,
    };
    match tables {
        [table] if table.joins.is_empty() => match &table.relation {
            TableFactor::Table { name, .. } => Some((name, condition.as_ref()?)),
            _ => None,
        },
        _ => None,
    }
}

fn selection(ast: &mut ast::Statement) -> Option<&mut Option<Expr>> {
    match ast {
        ast::Statement::Update(update) => Some(&mut update.selection),
        ast::Statement::Delete(delete) => Some(&mut delete.selection),
        ast::Statement::Query(query) => match &mut *query.body {
            SetExpr::Select(select) => Some(&mut select.selection),
            _ => None,
        },
        _ => None,
    }
}

/// What an update makes of a column.
fn assigned<'a>(ast: &'a ast::Statement, column: &str) -> Option<&'a Expr> {
    let ast::Statement::Update(update) = ast else { return None };
    let is_column = |target: &AssignmentTarget| match target {
        AssignmentTarget::ColumnName(name) => {
            name.0.last().and_then(|part| part.as_ident()).is_some_and(|it| folded(it) == column)
        }
        AssignmentTarget::Tuple(_) => false,
    };
    update.assignments.iter().find(|it| is_column(&it.target)).map(|it| &it.value)
}

/// The values one of which a column has in all rows that a condition is about.
fn equal<'a>(condition: &'a Expr, column: &str) -> &'a [Expr] {
    let is_column = |expression: &Expr| match expression {
        Expr::Identifier(name) => folded(name) == column,
        Expr::CompoundIdentifier(parts) => parts.last().is_some_and(|it| folded(it) == column),
        _ => false,
    };
    match condition {
        Expr::Nested(inner) => equal(inner, column),
        Expr::BinaryOp { left, op: BinaryOperator::And, right } => match equal(left, column) {
            [] => equal(right, column),
            found => found,
        },
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right } if is_column(left) => {
            std::slice::from_ref(right)
        }
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right } if is_column(right) => {
            std::slice::from_ref(left)
        }
        Expr::InList { expr, list, negated: false } if is_column(expr) => list,
        _ => &[],
    }
}

fn as_text(value: &Value, column: &Column, given: &Given<'_>) -> Option<String> {
    let mut text = Vec::new();
    encode_text(&mut text, value.into(), &column.data_type, given.context).ok()?;
    Some(OneRow::constant(&String::from_utf8(text).ok()?))
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
