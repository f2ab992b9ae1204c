//! Which shard a statement runs on, from its text, its constants and the schema.
//!
//! A statement runs on one shard only if the analysis in [`facts`] proves, for every reference to
//! a sharded table, that rows outside one slot cannot affect it. Without that proof a read is
//! gathered and a write is refused.

mod changes;
mod conditions;
mod facts;
mod queries;
mod scope;
mod sources;

use rusqlite::types::{Value, ValueRef};
use sqlparser::ast::{self};

use super::constants::Constants;
use super::{ShardKey, Spread, key_of, spread_of};
use crate::catalog::mentions::reached;
pub(super) use crate::catalog::mentions::relation_of;
use crate::catalog::shard_key::slot_of_values;
pub(super) use crate::parse::names::folded;
use crate::statement::{Body, CopySource, Kind, Statement};
use crate::{Catalog, Context, Parameters, PgType, Relation, RelationKind, SqlError};
pub(super) use facts::Reference;
use queries::Builder;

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
/// 0A000 for a write that is not proved to stay in one slot.
pub fn route(
    statement: &Statement,
    given: &Given<'_>,
    catalog: &Catalog,
) -> Result<Route, SqlError> {
    find(statement, given, catalog).map(|(route, _)| route)
}

/// A table and the value of its shard key that a statement is confined to, as strings.
pub fn key_named(
    statement: &Statement,
    given: &Given<'_>,
    catalog: &Catalog,
) -> Option<(String, String)> {
    let (table, values) = find(statement, given, catalog).ok()?.1?;
    Some((table.name.clone(), key_of(table)?.format_values(table, &values, given.context)?))
}

/// A table and the values of its key columns.
type KeyValue<'c> = (&'c Relation, Vec<Value>);

fn find<'c>(
    statement: &Statement,
    given: &Given<'_>,
    catalog: &'c Catalog,
) -> Result<(Route, Option<KeyValue<'c>>), SqlError> {
    let ast = match (statement.kind(), statement.body()) {
        (Kind::Copy(copy), _) => {
            return match &copy.source {
                CopySource::Query(query) => find(query, given, catalog),
                CopySource::Table { table, .. } => {
                    let is_sharded = catalog.relation(table).is_some_and(|it| key_of(it).is_some());
                    Ok((if is_sharded { Route::Everywhere } else { Route::First }, None))
                }
            };
        }
        // Shard 0 has the schema, and the others follow it.
        (Kind::Schema, _) => return Ok((Route::First, None)),
        (_, Body::Statement(ast)) => ast,
        _ => return Ok((Route::First, None)),
    };
    let writes = matches!(statement.kind(), Kind::Write);
    let (mut has_sharded, mut has_unsharded) = (false, false);
    for table in reached(&**ast, catalog).into_iter().filter(|it| it.kind == RelationKind::Table) {
        match spread_of(table) {
            Some(Spread::Key(_)) => has_sharded = true,
            Some(Spread::Reference) => {}
            None => has_unsharded = true,
        }
    }
    if !has_sharded {
        return Ok((if has_unsharded || writes { Route::First } else { Route::Anywhere }, None));
    }
    let constants = Constants::new(statement, given, catalog);
    let analysis = Builder::new(catalog, &constants).completely(&**ast, |it| it.statement(ast));
    if analysis.as_ref().is_some_and(|analysis| analysis.changes_key) {
        return Err(key_change_refused());
    }
    match analysis.filter(|_| !has_unsharded).and_then(|analysis| only_slot(&analysis.node)) {
        Some((slot, key)) => Ok((Route::Slot(slot), Some(key))),
        None if !writes => Ok((Route::Everywhere, None)),
        None => Err(SqlError::not_supported(
            "a statement that writes or locks rows of several shards",
            "Specify one value of the shard key for every sharded table, as in WHERE customer_id \
             = 42, and use no table that is on shard 0 alone.",
        )),
    }
}

/// The error for a statement that would move a row to another key.
pub fn key_change_refused() -> SqlError {
    SqlError::not_supported(
        "changing the shard key of a row",
        "Insert the row with its new key and delete the old one.",
    )
}

/// The slot that all references to sharded tables are confined to, and one key in it.
fn only_slot<'c>(node: &facts::Node<'c>) -> Option<(u16, KeyValue<'c>)> {
    let (mut found, mut is_proved) = (None, true);
    node.references(&mut Vec::new(), &mut |reference| {
        let Some(key) = key_of(reference.relation) else { return };
        match slot_of_reference(&reference, &key) {
            Some((slot, values)) => {
                is_proved &= found.get_or_insert((slot, (reference.relation, values))).0 == slot;
            }
            None => is_proved = false,
        }
    });
    found.filter(|_| is_proved)
}

fn slot_of_reference(reference: &Reference<'_, '_>, key: &ShardKey) -> Option<(u16, Vec<Value>)> {
    let lists = key.columns().iter().map(|column| reference.values(column));
    let lists: Vec<_> = lists.collect::<Option<_>>()?;
    let first: Vec<Value> =
        lists.iter().map(|list| list.first().cloned()).collect::<Option<_>>()?;
    let slot = slot_of_values(first.iter().map(ValueRef::from))?;
    let is_one_slot = match &lists[..] {
        [list] => list.iter().all(|value| slot_of_values([value.into()]) == Some(slot)),
        lists => lists.iter().all(|list| list.iter().all(|value| *value == list[0])),
    };
    is_one_slot.then_some((slot, first))
}

/// Visits every table reference of a query, with the comparisons that its relevant rows satisfy.
/// Returns `None` without visiting any if the query is not understood.
pub(super) fn visit_references<'c>(
    query: &ast::Query,
    constants: &Constants<'_>,
    catalog: &'c Catalog,
    mut visit: impl FnMut(Reference<'_, 'c>),
) -> Option<()> {
    let mut builder = Builder::new(catalog, constants);
    builder.records_comparisons = true;
    let rows = builder.completely(query, |builder| builder.query(query, None))?;
    rows.node.references(&mut Vec::new(), &mut visit);
    Some(())
}

#[cfg(test)]
#[path = "route_tests.rs"]
mod tests;
