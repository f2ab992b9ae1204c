//! Which shard a statement is for: seen from its text, its constants and the schema.
//!
//! Each mention of a table that is spread is a place in the statement. Places whose keys
//! the statement says to be equal are one class, and a class whose key equals a constant
//! is in one slot. What is not understood leaves its place without a slot, which makes a
//! read slower and refuses a write, and never gives a wrong answer.

use rusqlite::types::{Value, ValueRef};
use sqlparser::ast::{
    self, AssignmentTarget, BinaryOperator, Expr, FromTable, Ident, JoinConstraint, JoinOperator,
    ObjectName, Query, Select, SetExpr, TableFactor, TableObject, TableWithJoins,
    UpdateTableFromKind,
};

use super::mentions::mentioned;
use super::{Spread, slot_of, spread_of};
use crate::parse::place;
use crate::statement::{Body, CopySource, Kind, Statement};
use crate::values::{decode_binary, decode_text};
use crate::{Catalog, Column, Context, Parameters, PgType, Relation, SqlError, TypeUse};

/// What a client gives with a statement.
#[derive(Clone, Copy, Debug)]
pub struct Given<'a> {
    pub types: &'a [Option<PgType>],
    pub parameters: &'a Parameters,
    pub context: &'a Context,
}

/// Where a statement can be executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// Every shard has all that it needs.
    Anywhere,
    /// On shard 0, which has what is not spread.
    First,
    /// On the shard that has the slot.
    Slot(u16),
    /// It reads rows of several shards.
    Everywhere,
}

/// Finds out where a statement belongs.
///
/// # Errors
/// When it writes and does not say which shard's rows.
pub fn route(
    statement: &Statement,
    given: &Given<'_>,
    catalog: &Catalog,
) -> Result<Route, SqlError> {
    find(statement, given, catalog).map(|(route, _)| route)
}

/// A table and its shard key that a statement names, as texts; nothing if it names none.
pub fn key_named(
    statement: &Statement,
    given: &Given<'_>,
    catalog: &Catalog,
) -> Option<(String, String)> {
    let (Route::Slot(_), Some((relation, column, value))) = find(statement, given, catalog).ok()?
    else {
        return None;
    };
    let key = super::ShardKey::single(&column.name);
    Some((relation.name.clone(), key.format_values(relation, &[value], given.context)?))
}

/// A value that the key of a table has in a statement.
type Named<'c> = (&'c Relation, &'c Column, Value);

fn find<'c>(
    statement: &'c Statement,
    given: &'c Given<'c>,
    catalog: &'c Catalog,
) -> Result<(Route, Option<Named<'c>>), SqlError> {
    let ast = match (statement.kind(), statement.body()) {
        (Kind::Copy(copy), _) => {
            return match &copy.source {
                CopySource::Query(query) => find(query, given, catalog),
                CopySource::Table { table, .. } => {
                    Ok(match catalog.relation(table).map(|it| spread_of(it)) {
                        Some(Some(Spread::Key(_))) => (Route::Everywhere, None),
                        _ => (Route::First, None),
                    })
                }
            };
        }
        // Shard 0 has the schema, and the others follow it.
        (Kind::Schema, _) => return Ok((Route::First, None)),
        (_, Body::Statement(ast)) => ast,
        _ => return Ok((Route::First, None)),
    };
    let mentioned = mentioned(ast, catalog);
    if mentioned.keyed == 0 {
        let is_anywhere = mentioned.first == 0 && !matches!(statement.kind(), Kind::Write);
        return Ok((if is_anywhere { Route::Anywhere } else { Route::First }, None));
    }
    let mut finder = Finder {
        statement,
        given,
        catalog,
        places: Vec::new(),
        scopes: Vec::new(),
        is_clear: true,
        named: None,
    };
    let writes = finder.statement(ast)?;
    let found = finder.slot(mentioned.keyed).filter(|_| mentioned.first == 0);
    match (found, writes) {
        (Some(slot), _) => Ok((Route::Slot(slot), finder.named)),
        (None, false) if !matches!(statement.kind(), Kind::Write) => Ok((Route::Everywhere, None)),
        (None, _) => Err(SqlError::not_supported(
            "a statement that writes or locks rows of several shards",
            "Name one value of the shard key, as in WHERE customer_id = 42, and no table that is \
             spread in another way.",
        )),
    }
}

/// The column of a key that has only one.
pub(super) fn single_key(relation: &Relation) -> Option<String> {
    super::key_of(relation).filter(|key| !key.is_composite()).map(|key| key.to_string())
}

pub(super) fn folded(ident: &Ident) -> String {
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_lowercase(),
    }
}

pub(super) fn relation_of<'c>(name: &ObjectName, catalog: &'c Catalog) -> Option<&'c Relation> {
    let parts = &name.0;
    let last = folded(parts.last()?.as_ident()?);
    let schema = parts.len().checked_sub(2).and_then(|at| parts[at].as_ident()).map(folded);
    let is_ours = schema.is_none_or(|schema| schema == "public");
    catalog.relation(&last).filter(|_| is_ours).map(|relation| &**relation)
}

/// A mention of a table in FROM, or the table that is written.
struct Place<'a> {
    alias: String,
    relation: &'a Relation,
    key: Option<String>,
    /// The place whose class it is in; itself for the first of a class.
    class: usize,
    /// Of the first of a class.
    slot: Option<u16>,
    /// The value that its own key was compared with last.
    key_is: Option<Value>,
}

struct Finder<'a> {
    statement: &'a Statement,
    given: &'a Given<'a>,
    catalog: &'a Catalog,
    places: Vec<Place<'a>>,
    /// The places that names can be about, those of the innermost query last.
    scopes: Vec<Vec<usize>>,
    /// No class was said to be in two slots.
    is_clear: bool,
    /// The last value of a key that was found.
    named: Option<Named<'a>>,
}

impl<'a> Finder<'a> {
    /// Whether the statement writes.
    fn statement(&mut self, ast: &'a ast::Statement) -> Result<bool, SqlError> {
        match ast {
            ast::Statement::Query(query) => {
                self.query(query);
                Ok(false)
            }
            ast::Statement::Insert(insert) => self.insert(insert).map(|()| true),
            ast::Statement::Update(update) => {
                let from = match &update.from {
                    Some(
                        UpdateTableFromKind::BeforeSet(from) | UpdateTableFromKind::AfterSet(from),
                    ) => &from[..],
                    None => &[],
                };
                self.scopes.push(Vec::new());
                self.tables(std::iter::once(&update.table).chain(from));
                let target = self.places.first().and_then(|place| place.key.clone());
                self.condition(update.selection.as_ref());
                for assignment in &update.assignments {
                    if !self.is_old_key(assignment) {
                        self.refuse_new_key(&assignment.target, target.as_deref())?;
                    }
                }
                Ok(true)
            }
            ast::Statement::Delete(delete) => {
                let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) =
                    &delete.from;
                self.scopes.push(Vec::new());
                self.tables(from.iter().chain(delete.using.iter().flatten()));
                self.condition(delete.selection.as_ref());
                Ok(true)
            }
            _ => Ok(true),
        }
    }

    /// Whether the key that the condition names is written back.
    fn is_old_key(&self, assignment: &ast::Assignment) -> bool {
        let Some(Place { relation, key: Some(key), key_is: Some(old), .. }) = self.places.first()
        else {
            return false;
        };
        let new = relation
            .column(key)
            .and_then(|column| constant(&assignment.value, column, self.statement, self.given));
        matches!(assignment.target, AssignmentTarget::ColumnName(_)) && new.as_ref() == Some(old)
    }

    fn refuse_new_key(&self, target: &AssignmentTarget, key: Option<&str>) -> Result<(), SqlError> {
        let names = match target {
            AssignmentTarget::ColumnName(name) => std::slice::from_ref(name),
            AssignmentTarget::Tuple(names) => names,
        };
        let is_key = |name: &ObjectName| {
            let last = name.0.last().and_then(|part| part.as_ident()).map(folded);
            last.as_deref() == key
        };
        match key.is_some() && names.iter().any(is_key) {
            false => Ok(()),
            true => Err(SqlError::not_supported(
                "changing the shard key of a row",
                "Insert the row with its new key and delete the old one.",
            )),
        }
    }

    fn insert(&mut self, insert: &'a ast::Insert) -> Result<(), SqlError> {
        let TableObject::TableName(name) = &insert.table else { return Ok(()) };
        let Some(relation) = relation_of(name, self.catalog) else { return Ok(()) };
        let Some(key) = single_key(relation) else { return Ok(()) };
        let alias = relation.name.clone();
        self.places.push(Place {
            alias,
            relation,
            key: Some(key.clone()),
            class: 0,
            slot: None,
            key_is: None,
        });
        if let Some(ast::OnInsert::OnConflict(conflict)) = &insert.on
            && let ast::OnConflictAction::DoUpdate(update) = &conflict.action
        {
            for assignment in &update.assignments {
                self.refuse_new_key(&assignment.target, Some(&key))?;
            }
        }
        let named = insert.columns.iter().filter_map(|name| name.0.last()?.as_ident().map(folded));
        let columns: Vec<String> = match insert.columns.is_empty() {
            true => relation.columns.iter().map(|column| column.name.clone()).collect(),
            false => named.collect(),
        };
        let at = columns.iter().position(|column| *column == key);
        let Some(SetExpr::Values(values)) = insert.source.as_ref().map(|source| &*source.body)
        else {
            return Ok(());
        };
        let column = relation.column(&key);
        for row in &values.rows {
            let value = at.and_then(|at| row.content.get(at));
            let slot = value
                .zip(column)
                .and_then(|(value, column)| self.constant(value, relation, column));
            match slot {
                Some(slot) => self.bind(0, slot),
                None => self.is_clear = false,
            }
        }
        Ok(())
    }

    fn query(&mut self, query: &'a Query) {
        for table in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.query(&table.query);
        }
        self.body(&query.body);
    }

    fn body(&mut self, body: &'a SetExpr) {
        match body {
            SetExpr::Select(select) => self.select(select),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { left, right, .. } => {
                self.body(left);
                self.body(right);
            }
            _ => {}
        }
    }

    fn select(&mut self, select: &'a Select) {
        self.scopes.push(Vec::new());
        self.tables(select.from.iter());
        self.condition(select.selection.as_ref());
        self.scopes.pop();
    }

    fn tables(&mut self, tables: impl Iterator<Item = &'a TableWithJoins>) {
        for table in tables {
            self.factor(&table.relation);
            for join in &table.joins {
                let before = self.scopes.last().map_or(0, Vec::len);
                self.factor(&join.relation);
                use JoinOperator as J;
                match &join.join_operator {
                    J::Join(constraint) | J::Inner(constraint) => self.join(constraint, None),
                    // It says nothing of the rows that are there without a partner.
                    J::Left(constraint) | J::LeftOuter(constraint) => {
                        self.join(constraint, Some(before));
                    }
                    _ => {}
                }
            }
        }
    }

    fn factor(&mut self, factor: &'a TableFactor) {
        match factor {
            TableFactor::Table { name, alias, args: None, .. } => {
                let Some(relation) = relation_of(name, self.catalog) else { return };
                let key = single_key(relation);
                let alias = alias.as_ref().map_or(relation.name.clone(), |it| folded(&it.name));
                let class = self.places.len();
                self.places.push(Place { alias, relation, key, class, slot: None, key_is: None });
                if let Some(scope) = self.scopes.last_mut() {
                    scope.push(class);
                }
            }
            TableFactor::Derived { subquery, .. } => self.query(subquery),
            TableFactor::NestedJoin { table_with_joins, .. } => {
                self.tables(std::iter::once(&**table_with_joins));
            }
            _ => {}
        }
    }

    /// `optional` is how many places of the scope have their rows in any case.
    fn join(&mut self, constraint: &'a JoinConstraint, optional: Option<usize>) {
        match constraint {
            JoinConstraint::On(condition) => {
                let before: Vec<Option<u16>> = self.slots_of_scope();
                self.condition(Some(condition));
                // A constant in ON leaves out none of them.
                for (at, slot) in before.into_iter().enumerate().take(optional.unwrap_or(0)) {
                    let Some(place) = self.scopes.last().map(|scope| scope[at]) else { return };
                    let class = self.class(place);
                    if slot.is_none() && self.places[class].slot.is_some() {
                        self.is_clear = false;
                    }
                }
            }
            JoinConstraint::Using(columns) => {
                let names: Vec<String> = columns
                    .iter()
                    .filter_map(|name| name.0.last()?.as_ident().map(folded))
                    .collect();
                let scope = self.scopes.last().cloned().unwrap_or_default();
                let keyed = |place: &&usize| {
                    self.places[**place].key.as_ref().is_some_and(|key| names.contains(key))
                };
                let keyed: Vec<usize> = scope.iter().filter(keyed).copied().collect();
                keyed.windows(2).for_each(|pair| self.unite(pair[0], pair[1]));
            }
            JoinConstraint::Natural | JoinConstraint::None => {}
        }
    }

    fn slots_of_scope(&self) -> Vec<Option<u16>> {
        let scope = self.scopes.last().into_iter().flatten();
        scope.map(|place| self.places[self.class(*place)].slot).collect()
    }

    /// Takes in what all rows fulfil.
    fn condition(&mut self, condition: Option<&'a Expr>) {
        match condition {
            Some(Expr::BinaryOp { left, op: BinaryOperator::And, right }) => {
                self.condition(Some(left));
                self.condition(Some(right));
            }
            Some(Expr::Nested(inner)) => self.condition(Some(inner)),
            Some(Expr::BinaryOp { left, op: BinaryOperator::Eq, right }) => {
                match (self.key(left), self.key(right)) {
                    (Some(one), Some(other)) => self.unite(one, other),
                    (Some(place), None) => self.equals(place, std::slice::from_ref(&**right)),
                    (None, Some(place)) => self.equals(place, std::slice::from_ref(&**left)),
                    (None, None) => {}
                }
            }
            Some(Expr::InList { expr, list, negated: false }) => {
                if let Some(place) = self.key(expr) {
                    self.equals(place, list);
                }
            }
            Some(Expr::Exists { subquery, .. }) => self.query(subquery),
            Some(Expr::InSubquery { expr, subquery, .. }) => {
                let (key, first) = (self.key(expr), self.places.len());
                self.query(subquery);
                if let (Some(key), Some(other)) = (key, self.selected_key(subquery, first)) {
                    self.unite(key, other);
                }
            }
            _ => {}
        }
    }

    /// The place whose key is all that a subquery selects; its places begin with `first`.
    fn selected_key(&self, subquery: &Query, first: usize) -> Option<usize> {
        let SetExpr::Select(select) = &*subquery.body else { return None };
        let [ast::SelectItem::UnnamedExpr(expression)] = &select.projection[..] else {
            return None;
        };
        let places: Vec<usize> = (first..self.places.len()).collect();
        self.key_in(expression, &[places])
    }

    /// The place whose key an expression is.
    fn key(&self, expression: &Expr) -> Option<usize> {
        self.key_in(expression, &self.scopes)
    }

    fn key_in(&self, expression: &Expr, scopes: &[Vec<usize>]) -> Option<usize> {
        let (alias, column) = match expression {
            Expr::Nested(inner) => return self.key_in(inner, scopes),
            Expr::Identifier(column) => (None, folded(column)),
            Expr::CompoundIdentifier(parts) => {
                let [.., alias, column] = &parts[..] else { return None };
                (Some(folded(alias)), folded(column))
            }
            _ => return None,
        };
        let means = |place: &&usize| {
            let place = &self.places[**place];
            alias.as_ref().is_none_or(|alias| *alias == place.alias)
                && place.relation.column(&column).is_some()
        };
        let place = *scopes.iter().rev().find_map(|scope| scope.iter().find(means))?;
        (self.places[place].key.as_ref() == Some(&column)).then_some(place)
    }

    fn class(&self, mut place: usize) -> usize {
        while self.places[place].class != place {
            place = self.places[place].class;
        }
        place
    }

    fn unite(&mut self, one: usize, other: usize) {
        let (one, other) = (self.class(one), self.class(other));
        if one == other {
            return;
        }
        self.places[other].class = one;
        if let Some(slot) = self.places[other].slot {
            self.bind(one, slot);
        }
    }

    fn bind(&mut self, place: usize, slot: u16) {
        let class = self.class(place);
        match self.places[class].slot.replace(slot) {
            Some(other) if other != slot => self.is_clear = false,
            _ => {}
        }
    }

    /// The key of a place is one of these values.
    fn equals(&mut self, place: usize, values: &'a [Expr]) {
        let Place { relation, key, .. } = &self.places[place];
        let relation = *relation;
        let column = key.as_ref().and_then(|key| relation.column(key));
        let Some(column) = column else { return };
        let slots = values.iter().map(|value| self.constant(value, relation, column));
        let slots: Option<Vec<u16>> = slots.collect();
        match slots.as_deref() {
            Some([slot, rest @ ..]) if rest.iter().all(|other| other == slot) => {
                self.bind(place, *slot);
                let only = self.named.as_ref().filter(|_| rest.is_empty());
                self.places[place].key_is = only.map(|(_, _, value)| value.clone());
            }
            _ => {}
        }
    }

    fn constant(
        &mut self,
        value: &Expr,
        relation: &'a Relation,
        column: &'a Column,
    ) -> Option<u16> {
        let value = constant(value, column, self.statement, self.given)?;
        let slot = slot_of(ValueRef::from(&value));
        self.named = Some((relation, column, value));
        slot
    }

    /// The slot of all places that are spread, if they were all found.
    fn slot(&self, mentioned: usize) -> Option<u16> {
        let keyed = (0..self.places.len()).filter(|place| self.places[*place].key.is_some());
        let slots: Vec<Option<u16>> =
            keyed.map(|place| self.places[self.class(place)].slot).collect();
        let first = slots.first().copied().flatten()?;
        let is_one = slots.len() == mentioned && slots.iter().all(|slot| *slot == Some(first));
        (is_one && self.is_clear).then_some(first)
    }
}

/// The stored form of a constant as a value of a column.
pub(super) fn constant(
    expression: &Expr,
    column: &Column,
    statement: &Statement,
    given: &Given<'_>,
) -> Option<Value> {
    let read = |text: &str| decode_text(text.as_bytes(), &column.data_type, given.context).ok();
    match expression {
        Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => {
            constant(inner, column, statement, given)
        }
        Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr } => {
            match constant(expr, column, statement, given)? {
                Value::Integer(number) => number.checked_neg().map(Value::Integer),
                _ => None,
            }
        }
        Expr::Value(value) => match &value.value {
            ast::Value::Number(digits, _) => read(digits),
            ast::Value::SingleQuotedString(text) => read(text),
            ast::Value::Placeholder(name) => match place(name) {
                Some(place) => read(&statement.literals()[place.number].content(statement.text())),
                None => parameter(name, column, given),
            },
            _ => None,
        },
        _ => None,
    }
}

fn parameter(name: &str, column: &Column, given: &Given<'_>) -> Option<Value> {
    let index = name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?;
    let bytes = given.parameters.values.get(index)?.as_ref()?;
    let declared = given.types.get(index).cloned().flatten();
    let base = declared.unwrap_or_else(|| column.data_type.base.clone());
    let declared = TypeUse { base, modifier: -1 };
    match given.parameters.formats.of(index) {
        0 => decode_text(bytes, &column.data_type, given.context).ok(),
        _ => decode_binary(bytes, &declared).ok(),
    }
}

#[cfg(test)]
#[path = "route_tests.rs"]
mod tests;
