//! Builds the nodes of INSERT, UPDATE and DELETE. A new row is a reference to its table like any
//! other, confined to the key values that it is inserted with.

use rusqlite::types::Value;
use sqlparser::ast::{
    self, Assignment, AssignmentTarget, ConflictTarget, Expr, FromTable, ObjectName,
    OnConflictAction, OnInsert, Query, SelectItem, SetExpr, TableFactor, TableObject,
    TableWithJoins, UpdateTableFromKind,
};

use super::facts::{Condition, Fact, Node, equals, values_of};
use super::queries::{Builder, Rows};
use super::scope::{Field, Scope, Sources, field_at};
use super::{folded, relation_of};
use crate::sharding::{ShardKey, key_of};
use crate::{Column, Relation};

/// An analyzed statement.
pub(super) struct Analysis<'c> {
    pub node: Node<'c>,
    /// Whether it may give an existing row another shard key.
    pub changes_key: bool,
}

impl<'c> Builder<'_, 'c> {
    /// `None` also for a write to a table without a shard key.
    pub(super) fn statement(&mut self, statement: &ast::Statement) -> Option<Analysis<'c>> {
        match statement {
            ast::Statement::Query(query) => match &*query.body {
                SetExpr::Insert(inner) | SetExpr::Update(inner) | SetExpr::Delete(inner) => {
                    let mut changes_key = false;
                    let rows = self.with_ctes(query, None, |builder| {
                        let analysis = builder.statement(inner)?;
                        changes_key = analysis.changes_key;
                        Some(Rows { node: analysis.node, fields: Vec::new() })
                    })?;
                    Some(Analysis { node: rows.node, changes_key })
                }
                _ => Some(Analysis { node: self.query(query, None)?.node, changes_key: false }),
            },
            ast::Statement::Insert(insert) => self.insert(insert),
            ast::Statement::Update(update) => {
                let from = match &update.from {
                    Some(UpdateTableFromKind::AfterSet(from)) => &from[..],
                    Some(UpdateTableFromKind::BeforeSet(_)) => return None,
                    None => &[],
                };
                let (selection, returning) = (update.selection.as_ref(), &update.returning);
                self.change(&update.table, from, selection, &update.assignments, returning)
            }
            ast::Statement::Delete(delete) => {
                let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) =
                    &delete.from;
                let [target] = &from[..] else { return None };
                let using = delete.using.as_deref().unwrap_or_default();
                self.change(target, using, delete.selection.as_ref(), &[], &delete.returning)
            }
            _ => None,
        }
    }

    /// UPDATE or DELETE.
    fn change(
        &mut self,
        target: &TableWithJoins,
        others: &[TableWithJoins],
        selection: Option<&Expr>,
        assignments: &[Assignment],
        returning: &Option<Vec<SelectItem>>,
    ) -> Option<Analysis<'c>> {
        let TableFactor::Table { name, alias, args: None, .. } = &target.relation else {
            return None;
        };
        let table = relation_of(name, self.catalog)?;
        let key = key_of(table)?;
        // The target is the table even if a common table expression has its name.
        let is_plain = target.joins.is_empty()
            && alias.as_ref().is_none_or(|alias| alias.columns.is_empty())
            && self.ctes.iter().all(|(name, _)| *name != table.name);
        if !is_plain {
            return None;
        }
        let (input, sources) = self.sources(std::iter::once(target).chain(others), None)?;
        let scope = Scope { sources: &sources, parent: None };
        let mut condition = self.condition(selection, &scope)?;
        for assignment in assignments {
            self.subqueries(assignment, Some(&scope), &mut condition.subqueries)?;
        }
        // RETURNING sees new values, about which the condition says nothing.
        let mut returned = Vec::new();
        self.subqueries(returning, None, &mut returned)?;
        let node = input.filter(condition).beside(returned);
        let (old, facts) = (&sources.relations.first()?.1, &node.guarantees);
        let changes_key = assigns_key(assignments, table, &key, |column, value| {
            let Some(old) = old.iter().find(|field| field.is_named(&column.name)) else {
                return false;
            };
            if let Some(new) = scope.field(value) {
                return equals(old.variable, facts).contains(&new.variable);
            }
            let new = self.constants.assigned(value, &column.data_type);
            new.is_some_and(|new| values_of(old.variable, facts).is_some_and(|old| *old == [new]))
        });
        Some(Analysis { node, changes_key })
    }

    fn insert(&mut self, insert: &ast::Insert) -> Option<Analysis<'c>> {
        let TableObject::TableName(name) = &insert.table else { return None };
        self.count_name()?;
        let table = relation_of(name, self.catalog)?;
        let key = key_of(table)?;
        let listed: Vec<String> = match insert.columns.is_empty() {
            true => table.columns.iter().map(|column| column.name.clone()).collect(),
            false => insert.columns.iter().map(last_part).collect::<Option<_>>()?,
        };
        let source = insert.source.as_deref()?;
        let rows = self.query(source, None)?;
        let mut keys: Vec<Vec<Value>> = Vec::new();
        for column in key.columns_of(table)? {
            let position = listed.iter().position(|name| *name == column.name)?;
            keys.push(self.inserted_values(source, &rows, position, column)?);
        }
        let Rows { node, fields } = self.table(table);
        let facts = key.columns().iter().zip(keys).map(|(name, values)| {
            let field = fields.iter().find(|field| field.is_named(name))?;
            Some(Fact::OneOf(field.variable, values.into()))
        });
        let mut condition =
            Condition { facts: facts.collect::<Option<_>>()?, subqueries: Vec::new() };

        // ON CONFLICT may find a row with another key, so only `excluded` is known.
        let sources = Sources { relations: vec![("excluded".into(), fields)], visible: Vec::new() };
        let scope = Scope { sources: &sources, parent: None };
        self.subqueries(&insert.on, Some(&scope), &mut condition.subqueries)?;
        self.subqueries(&insert.returning, None, &mut condition.subqueries)?;
        let changes_key = match &insert.on {
            Some(OnInsert::OnConflict(ast::OnConflict {
                conflict_target,
                action: OnConflictAction::DoUpdate(update),
            })) => assigns_key(&update.assignments, table, &key, |column, value| {
                let is_arbiter = matches!(conflict_target, Some(ConflictTarget::Columns { columns, .. })
                    if columns.iter().any(|name| folded(name) == column.name));
                is_arbiter && scope.field(value).is_some_and(|it| it.is_named(&column.name))
            }),
            _ => false,
        };
        Some(Analysis { node: node.filter(condition).beside(vec![rows.node]), changes_key })
    }

    /// The distinct values that a column gets from the source of an INSERT.
    fn inserted_values(
        &self,
        source: &Query,
        rows: &Rows<'c>,
        position: usize,
        column: &Column,
    ) -> Option<Vec<Value>> {
        let assigned = |value: &Expr| self.constants.assigned(value, &column.data_type);
        if let SetExpr::Values(values) = &*source.body {
            let values = values.rows.iter().map(|row| assigned(row.content.get(position)?));
            let mut values: Vec<Value> = values.collect::<Option<_>>()?;
            values.dedup();
            return Some(values);
        }
        if let Some(value) = selected(source, position).and_then(assigned) {
            return Some(vec![value]);
        }
        let field = field_at(&rows.fields, position)?;
        let values = values_of(field.variable, &rows.node.guarantees)?;
        let Field { base: Some(base), .. } = field else { return None };
        values
            .iter()
            .map(|it| self.constants.convert(it.clone(), base, &column.data_type))
            .collect()
    }
}

fn last_part(name: &ObjectName) -> Option<String> {
    name.0.last()?.as_ident().map(folded)
}

/// The expression at a position of a select list.
fn selected(query: &Query, position: usize) -> Option<&Expr> {
    let select = match &*query.body {
        SetExpr::Query(inner) => return selected(inner, position),
        SetExpr::Select(select) => select,
        _ => return None,
    };
    let mut items = select.projection.iter().map_while(|item| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    });
    items.nth(position)
}

/// Whether assignments may change the key. `is_unchanged` decides about one key column's new value.
fn assigns_key(
    assignments: &[Assignment],
    table: &Relation,
    key: &ShardKey,
    is_unchanged: impl Fn(&Column, &Expr) -> bool,
) -> bool {
    let columns = key.columns_of(table).unwrap_or_default();
    let changes = |name: &ObjectName, value: Option<&Expr>| {
        let name = last_part(name).unwrap_or_default();
        columns.iter().any(|column| match column.generated {
            true => column.default.as_ref().is_some_and(|it| is_input_of(&name, it)),
            false => column.name == name && !value.is_some_and(|it| is_unchanged(column, it)),
        })
    };
    assignments.iter().any(|assignment| match &assignment.target {
        AssignmentTarget::ColumnName(name) => changes(name, Some(&assignment.value)),
        AssignmentTarget::Tuple(names) => names.iter().any(|name| changes(name, None)),
    })
}

/// Whether the expression of a generated column reads a column.
fn is_input_of(column: &str, expression: &str) -> bool {
    let is_column = |it: &Expr| matches!(it, Expr::Identifier(name) if folded(name) == column);
    crate::parse::parse_expression(expression)
        .map_or(true, |expression| crate::walk::has_expression(&expression, is_column))
}
