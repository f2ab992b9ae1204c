//! Inserts that leave their shard key to a sequence, as mappers write them for tables that are
//! spread by their own `id`: the value is needed before it is known which shard gets the row.

use sqlparser::ast::{self, Ident, ObjectName, SetExpr, TableObject};

use super::route::{folded, relation_of};
use crate::Catalog;
use crate::parse::{parse_expression, parse_whole};
use crate::statement::{Body, Statement};

/// See the [module](self).
pub struct Drawn {
    /// What gives the key.
    pub sequence: String,
    key: String,
    insert: ast::Insert,
}

impl Drawn {
    /// Nothing if it is another statement. Rows of several keys are not for one shard anyway.
    pub fn of(statement: &Statement, catalog: &Catalog) -> Option<Self> {
        let insert = |statement: &Statement| match statement.body() {
            Body::Statement(ast) => match &**ast {
                ast::Statement::Insert(insert) => Some(insert.clone()),
                _ => None,
            },
            _ => None,
        };
        let Body::Statement(ast) = statement.body() else { return None };
        let ast::Statement::Insert(known) = &**ast else { return None };
        let TableObject::TableName(name) = &known.table else { return None };
        let relation = relation_of(name, catalog)?;
        let key = super::route::single_key(relation)?;
        let named = |column: &ObjectName| {
            column.0.last().and_then(|part| part.as_ident()).is_some_and(|it| folded(it) == key)
        };
        let extras = statement.extras();
        if known.columns.is_empty()
            || known.columns.iter().any(named)
            || extras.overriding
            || extras.arbiter.is_some()
        {
            return None;
        }
        let sequence = relation.column(&key)?.sequence.clone()?;
        let insert = insert(&statement.with_literals().ok()?)?;
        Some(Self { sequence, key, insert })
    }

    /// The statement with that key.
    pub fn with(mut self, key: i64) -> Option<Statement> {
        let SetExpr::Values(values) = &mut *self.insert.source.as_mut()?.body else { return None };
        let [row] = &mut values.rows[..] else { return None };
        row.content.push(parse_expression(&key.to_string()).ok()?);
        self.insert.columns.push(ObjectName::from(vec![Ident::with_quote('"', self.key)]));
        parse_whole(&ast::Statement::Insert(self.insert).to_string()).ok()
    }
}
