//! Statements that write one row and name it by its primary key, as mappers do. Where the row
//! is, only its shard key says: it is written back with the others, or has to be asked for.

use sqlparser::ast::{
    self, AssignmentTarget, BinaryOperator, Expr, FromTable, InTarget, ObjectName, SetExpr,
    TableFactor,
};

use super::constants::Constants;
use super::rewrite::{reparsed, tree_of};
use super::route::{folded, relation_of};
use super::{Given, key_of};
use crate::analyze::{quoted, quoted_string};
use crate::parse::parse_expression;
use crate::print::to_sql;
use crate::statement::Statement;
use crate::{Catalog, Column, PgType};

/// See the [module](self).
pub struct OneRow {
    ast: ast::Statement,
    table: String,
    key: Vec<Column>,
    /// What its primary key is, as a condition.
    row: String,
    /// Whether it can be one row only.
    pub is_single: bool,
    /// The values of the key columns afterwards, if the statement specifies them all.
    pub written_back: Option<Vec<String>>,
}

impl OneRow {
    /// Nothing if it is another statement, or names the shard key by itself.
    pub fn of(statement: &Statement, given: &Given<'_>, catalog: &Catalog) -> Option<Self> {
        let tree = tree_of(statement)?;
        let (table, condition) = parts(tree)?;
        let relation = relation_of(table, catalog)?;
        let key = key_of(relation)?.columns_of(relation)?;
        if key.iter().all(|column| !equal(condition, &column.name).is_empty()) {
            return None;
        }
        let constants = Constants::new(statement, given, catalog);
        let (mut row, mut is_single) = (Vec::new(), true);
        for name in &relation.primary_key()?.columns {
            let base = &relation.column(name)?.data_type.base;
            let values = equal(condition, name).iter().map(|value| {
                let text = constants.text(&constants.compared(value, base)?, base)?;
                Some(quoted_string(&text))
            });
            let values: Vec<String> = values.collect::<Option<_>>()?;
            is_single &= values.len() == 1;
            if values.is_empty() {
                return None;
            }
            row.push(format!("{} IN ({})", quoted(name), values.join(", ")));
        }
        let mut written_back = Vec::new();
        for column in &key {
            let value = match (assigned(tree, &column.name), equal(condition, &column.name)) {
                // Of several rows some may have another key.
                (Some(_), _) if !is_single => return None,
                (Some(value), _) => Some(constants.assigned(value, &column.data_type)?),
                (None, [value]) => constants.compared(value, &column.data_type.base),
                (None, _) => None,
            };
            written_back.push(value.and_then(|it| constants.text(&it, &column.data_type.base)));
        }
        Some(Self {
            ast: tree_of(&statement.with_literals().ok()?)?.clone(),
            table: format!("public.{}", quoted(&relation.name)),
            key: key.into_iter().cloned().collect(),
            row: row.join(" AND "),
            is_single,
            written_back: written_back.into_iter().collect(),
        })
    }

    /// Asks for the shard keys of the rows.
    pub fn question(&self) -> String {
        let columns: Vec<String> = self.key.iter().map(|column| quoted(&column.name)).collect();
        format!("SELECT DISTINCT {} FROM {} WHERE {}", columns.join(", "), self.table, self.row)
    }

    /// Finds rows that have another key than this one.
    pub fn others(&self, key: &[String]) -> String {
        format!("{} AND NOT ({})", self.question(), self.has_key(key))
    }

    /// The statement restricted to rows with that key, or with an arbitrary one if no row exists.
    pub fn with(mut self, key: Option<&[String]>) -> Option<Statement> {
        let arbitrary = self.key.iter().map(|column| match column.data_type.base {
            PgType::Uuid => "00000000-0000-0000-0000-000000000000".to_owned(),
            _ => "0".to_owned(),
        });
        let key = key.map(<[String]>::to_vec);
        let condition = self.has_key(&key.unwrap_or_else(|| arbitrary.collect()));
        let selection = selection(&mut self.ast)?;
        *selection = Some(Expr::BinaryOp {
            left: Box::new(Expr::Nested(Box::new(selection.take()?))),
            op: BinaryOperator::And,
            right: Box::new(Expr::Nested(Box::new(parse_expression(&condition).ok()?))),
        });
        reparsed(&self.ast, &to_sql(&self.ast))
    }

    fn has_key(&self, key: &[String]) -> String {
        let equalities = self.key.iter().zip(key).map(|(column, value)| {
            let literal = ast::Value::EscapedStringLiteral(value.clone());
            format!("{} = {literal}", quoted(&column.name))
        });
        equalities.collect::<Vec<_>>().join(" AND ")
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
        ast::Statement::Query(query) if !query.locks.is_empty() && query.with.is_none() => {
            match &*query.body {
                SetExpr::Select(select) => (&select.from[..], &select.selection),
                _ => return None,
            }
        }
        _ => return None,
    };
    match tables {
        [table] if table.joins.is_empty() => match &table.relation {
            TableFactor::Table { name, alias, args: None, .. }
                if alias.as_ref().is_none_or(|alias| alias.columns.is_empty()) =>
            {
                Some((name, condition.as_ref()?))
            }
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
        Expr::In { expr, target: InTarget::List(list), negated: false, global: false }
            if is_column(expr) =>
        {
            list
        }
        _ => &[],
    }
}
