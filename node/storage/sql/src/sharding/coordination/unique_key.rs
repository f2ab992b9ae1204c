//! The constraints of a table that one shard cannot enforce alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use sqlparser::ast::{self, AssignmentTarget, ConflictTarget, Expr, ObjectName, SetExpr};

use super::OnConflict;
use crate::analyze::{Tag, collated, quoted, translate_expression, type_of_expression};
use crate::catalog::shard_keys::check_foreign_keys_of;
use crate::catalog::split_key;
use crate::parse::names::{ident, quote_if_needed};
use crate::parse::parse_expression;
use crate::sharding::{Spread, key_of, spread_of};
use crate::statement::{Body, Statement};
use crate::{Catalog, ConstraintKind, Context, Executor, Relation, SqlError, walk};

/// A primary key, unique constraint or unique index that does not contain the shard key.
#[derive(Debug)]
pub(super) struct UniqueKey {
    pub oid: u32,
    pub name: String,
    pub table: Arc<Relation>,
    /// Its columns and expressions in PostgreSQL's dialect.
    pub parts: Vec<String>,
    /// The same in SQLite's dialect.
    pub expressions: Vec<String>,
    /// The condition for a row to be in the index.
    pub predicate: String,
    /// The columns that its values and its condition depend on.
    columns: BTreeSet<String>,
    /// The position of a column that takes its values from a sequence, and that sequence.
    pub serial: Option<(usize, String)>,
}

impl UniqueKey {
    fn new(
        (oid, name): (u32, &str),
        parts: Vec<String>,
        predicate: Option<&str>,
        table: &Arc<Relation>,
        catalog: &Catalog,
    ) -> Result<Self, SqlError> {
        let mut columns = BTreeSet::new();
        for text in parts.iter().map(String::as_str).chain(predicate) {
            let _ = walk::walk(&parse_expression(text)?, |met| {
                match met {
                    walk::Met::Expression(Expr::Identifier(name)) => columns.extend([ident(name)]),
                    walk::Met::Expression(Expr::CompoundIdentifier(names)) => {
                        columns.extend(names.last().map(ident));
                    }
                    _ => {}
                }
                std::ops::ControlFlow::Continue(())
            });
        }
        let translate = |text: &str| translate(text, table, catalog);
        let serial = parts.iter().enumerate().find_map(|(position, part)| {
            let column = table.columns.iter().find(|it| quote_if_needed(&it.name) == *part)?;
            Some((position, column.sequence.clone()?))
        });
        Ok(Self {
            oid,
            name: name.to_owned(),
            table: Arc::clone(table),
            expressions: parts.iter().map(|part| translate(part)).collect::<Result<_, _>>()?,
            predicate: predicate.map_or_else(|| Ok("1".to_owned()), translate)?,
            parts,
            columns,
            serial,
        })
    }

    /// Whether a statement can give a row a value of this key that another row has.
    pub fn may_conflict(&self, written: &Written<'_>) -> bool {
        let columns = || self.columns.iter().filter_map(|name| self.table.column(name));
        let is_updated = !written.assigned.is_empty()
            && columns().any(|column| column.generated || written.assigned.contains(&column.name));
        let is_random = columns().any(|column| {
            self.parts.contains(&quote_if_needed(&column.name))
                && column.default.as_ref().is_some_and(|it| it.ends_with("gen_random_uuid()"))
                && written.omits(&column.name)
        });
        is_updated || (written.tag == Tag::Insert && !is_random)
    }

    /// Whether the statement's ON CONFLICT clause handles conflicts of this key.
    pub fn is_arbiter(&self, written: &Written<'_>, catalog: &Catalog) -> bool {
        let Some(conflict) = written.conflict() else { return false };
        let target: Vec<String> = match &conflict.conflict_target {
            Some(ConflictTarget::OnConstraint(name)) => {
                return last_name(name).is_some_and(|name| name == self.name);
            }
            Some(ConflictTarget::Columns { columns: names, .. }) => {
                names.iter().map(|name| quoted(&ident(name))).collect()
            }
            None => match &written.statement.extras().arbiter {
                Some(arbiter) => arbiter.keys.clone(),
                None => return true,
            },
        };
        let target = target.iter().filter_map(|text| translate(text, &self.table, catalog).ok());
        target.collect::<BTreeSet<_>>() == self.expressions.iter().cloned().collect()
    }
}

fn translate(text: &str, table: &Relation, catalog: &Catalog) -> Result<String, SqlError> {
    let (key, table, context) = (parse_expression(text)?, Some(table), &Context::new("", ""));
    let sql = translate_expression(&key, table, catalog, context)?;
    let base = type_of_expression(&key, table, catalog, context)?.base;
    Ok(if matches!(key, Expr::Identifier(_)) { sql } else { collated(&sql, &base) })
}

fn last_name(name: &ObjectName) -> Option<String> {
    name.0.last()?.as_ident().map(ident)
}

/// What writes to a table must observe.
#[derive(Debug)]
pub(crate) struct TableRules {
    pub(super) is_reference: bool,
    pub(super) unique_keys: Vec<Arc<UniqueKey>>,
    /// Why a foreign key cannot be checked, with the columns of the table's foreign keys.
    remote_foreign_key: Option<(SqlError, BTreeSet<String>)>,
}

impl TableRules {
    fn new(table: &Arc<Relation>, catalog: &Catalog) -> Result<Self, SqlError> {
        let mut unique_keys = Vec::new();
        if let Some(shard_key) = key_of(table) {
            let constraints = table.keys().map(|key| {
                let parts = key.columns.iter().map(|name| quote_if_needed(name)).collect();
                ((key.oid, key.name.as_str()), parts, None)
            });
            let indexes = table.indexes.iter().filter(|index| index.unique).map(|index| {
                let parts: Vec<_> =
                    index.keys.iter().map(|it| split_key(it).0.to_owned()).collect();
                ((index.oid, index.name.as_str()), parts, index.predicate.as_deref())
            });
            for (name, parts, predicate) in constraints.chain(indexes) {
                if !shard_key.columns().iter().all(|it| parts.contains(&quote_if_needed(it))) {
                    let key = UniqueKey::new(name, parts, predicate, table, catalog)?;
                    unique_keys.push(Arc::new(key));
                }
            }
        }
        let foreign_keys = table.constraints.iter();
        let foreign_keys =
            foreign_keys.filter(|it| matches!(it.kind, ConstraintKind::ForeignKey { .. }));
        let columns = foreign_keys.flat_map(|it| it.columns.iter().cloned()).collect();
        Ok(Self {
            is_reference: spread_of(table) == Some(Spread::Reference),
            unique_keys,
            remote_foreign_key: check_foreign_keys_of(table, catalog).err().map(|it| (it, columns)),
        })
    }

    /// Refuses to write a foreign key whose target rows may be on other shards.
    pub(super) fn check_foreign_keys(&self, written: &Written<'_>) -> Result<(), SqlError> {
        match &self.remote_foreign_key {
            Some((error, columns))
                if written.tag == Tag::Insert || !written.assigned.is_disjoint(columns) =>
            {
                Err(error.clone())
            }
            _ => Ok(()),
        }
    }
}

impl Executor {
    pub(super) fn rules_of(&mut self, table: &Relation) -> Result<Arc<TableRules>, SqlError> {
        let catalog = self.catalog()?;
        let state = &mut self.write_state;
        if !Arc::ptr_eq(&state.catalog, &catalog) {
            state.rules.clear();
            state.catalog = Arc::clone(&catalog);
        }
        if let Some(rules) = state.rules.get(&table.oid) {
            return Ok(Arc::clone(rules));
        }
        let table = catalog.relation(&table.name);
        let table = table.ok_or_else(|| super::internal("a table is missing from the catalog"))?;
        let rules = Arc::new(TableRules::new(table, &catalog)?);
        state.rules.insert(table.oid, Arc::clone(&rules));
        Ok(rules)
    }

    /// The unique keys of all tables.
    pub(super) fn unique_keys(&mut self) -> Result<Vec<Arc<UniqueKey>>, SqlError> {
        let mut keys = Vec::new();
        for table in self.catalog()?.relations.values() {
            keys.extend(self.rules_of(table)?.unique_keys.iter().cloned());
        }
        Ok(keys)
    }

    pub(super) fn unique_key(&mut self, oid: u32) -> Result<Option<Arc<UniqueKey>>, SqlError> {
        let owns = |table: &&Arc<Relation>| {
            table.keys().any(|it| it.oid == oid) || table.indexes.iter().any(|it| it.oid == oid)
        };
        let catalog = self.catalog()?;
        let Some(table) = catalog.relations.values().find(owns) else { return Ok(None) };
        Ok(self.rules_of(table)?.unique_keys.iter().find(|key| key.oid == oid).cloned())
    }
}

/// Which columns an INSERT, UPDATE or DELETE writes.
pub(super) struct Written<'a> {
    statement: &'a Statement,
    tag: Tag,
    insert: Option<&'a ast::Insert>,
    /// The targets of SET.
    assigned: BTreeSet<String>,
}

impl<'a> Written<'a> {
    pub fn by(statement: &'a Statement, tag: Tag) -> Self {
        let mut written = Self { statement, tag, insert: None, assigned: BTreeSet::new() };
        let Body::Statement(ast) = statement.body() else { return written };
        let mut ast = &**ast;
        if let ast::Statement::Query(query) = ast
            && let SetExpr::Insert(inner) | SetExpr::Update(inner) = &*query.body
        {
            ast = inner;
        }
        if let ast::Statement::Insert(insert) = ast {
            written.insert = Some(insert);
        }
        let assignments = match (ast, written.conflict().map(|conflict| &conflict.action)) {
            (ast::Statement::Update(update), _) => &update.assignments[..],
            (_, Some(ast::OnConflictAction::DoUpdate(update))) => &update.assignments[..],
            _ => &[],
        };
        for assignment in assignments {
            let names = match &assignment.target {
                AssignmentTarget::ColumnName(name) => std::slice::from_ref(name),
                AssignmentTarget::Tuple(names) => names,
            };
            let columns = names.iter().filter_map(|name| name.0.first()?.as_ident().map(ident));
            written.assigned.extend(columns);
        }
        written
    }

    fn conflict(&self) -> Option<&'a ast::OnConflict> {
        match self.insert?.on.as_ref()? {
            ast::OnInsert::OnConflict(conflict) => Some(conflict),
            _ => None,
        }
    }

    /// Whether an INSERT leaves a column to its default.
    fn omits(&self, column: &str) -> bool {
        self.insert.is_some_and(|insert| {
            let mut names = insert.columns.iter().filter_map(last_name);
            !insert.columns.is_empty() && names.all(|name| name != column)
        })
    }

    pub fn on_conflict(&self) -> OnConflict {
        let source = self.insert.and_then(|insert| insert.source.as_ref());
        let is_single = source.is_some_and(
            |source| matches!(&*source.body, SetExpr::Values(values) if values.rows.len() == 1),
        );
        match self.conflict().map(|conflict| &conflict.action) {
            None => OnConflict::Fail,
            Some(ast::OnConflictAction::DoNothing) => OnConflict::Skip,
            Some(_) if is_single && !self.statement.is_wide() => OnConflict::UpdateOne,
            Some(_) => OnConflict::Update,
        }
    }
}
