//! Inserts that leave their shard key to a sequence, as ORMs write them for tables that are
//! sharded by their own `id`: the value is needed before it is known which shard gets the row.

use sqlparser::ast::{self, Ident, ObjectName, SetExpr, TableObject};

use super::key_of;
use super::rewrite::{reparsed, tree_of};
use super::route::{folded, relation_of};
use crate::parse::parse_expression;
use crate::print::to_sql;
use crate::statement::Statement;
use crate::{Catalog, Column, Identity};

/// See the [module](self).
pub struct Drawn {
    /// What gives the key.
    pub sequence: String,
    column: String,
    /// Whether the column accepts a value only with OVERRIDING SYSTEM VALUE.
    overrides: bool,
    insert: ast::Insert,
}

impl Drawn {
    /// `None` unless the statement inserts one row and omits exactly one key column.
    pub fn of(statement: &Statement, catalog: &Catalog) -> Option<Self> {
        let ast::Statement::Insert(insert) = tree_of(statement)? else { return None };
        let TableObject::TableName(name) = &insert.table else { return None };
        let relation = relation_of(name, catalog)?;
        let is_listed = |column: &Column| {
            let mut names = insert.columns.iter().filter_map(|name| name.0.last()?.as_ident());
            names.any(|name| folded(name) == column.name)
        };
        let mut omitted = key_of(relation)?.columns_of(relation)?;
        omitted.retain(|column| !is_listed(column));
        let [column] = omitted[..] else { return None };
        let SetExpr::Values(values) = &*insert.source.as_ref()?.body else { return None };
        let sequence = column.sequence.clone()?;
        let is_always = |column: &Column| column.identity == Some(Identity::Always);
        let uses_sequence = column.identity.is_some()
            || column.default.as_ref().is_some_and(|it| it.starts_with("nextval("));
        let extras = statement.extras();
        let is_plain = !insert.columns.is_empty()
            && values.rows.len() == 1
            && uses_sequence
            && !extras.overriding
            && extras.arbiter.is_none()
            && !(is_always(column)
                && relation.columns.iter().any(|it| is_always(it) && is_listed(it)));
        if !is_plain {
            return None;
        }
        let whole = statement.with_literals().ok()?;
        let ast::Statement::Insert(insert) = tree_of(&whole)? else { return None };
        let (overrides, column) = (is_always(column), column.name.clone());
        Some(Self { sequence, column, overrides, insert: insert.clone() })
    }

    /// The statement with that key.
    pub fn with(mut self, key: i64) -> Option<Statement> {
        let source = self.insert.source.as_mut()?;
        let SetExpr::Values(values) = &mut *source.body else { return None };
        values.rows.first_mut()?.content.push(parse_expression(&key.to_string()).ok()?);
        let source = to_sql(&**source);
        self.insert.columns.push(ObjectName::from(vec![Ident::with_quote('"', self.column)]));
        let tree = ast::Statement::Insert(self.insert);
        let mut text = to_sql(&tree);
        if self.overrides {
            text.insert_str(text.find(&source)?, "OVERRIDING SYSTEM VALUE ");
        }
        reparsed(&tree, &text)
    }
}
