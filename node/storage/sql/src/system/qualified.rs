//! Definitions for sessions whose `search_path` lacks `public`, such as those of `pg_dump`.
//!
//! The catalog stores SQL as it was written. As in PostgreSQL, a name that the session would not
//! find is shown with its schema, so that the definition means the same when it is loaded.

use std::collections::BTreeSet;

use sqlparser::ast::Expr;

use crate::analyze::{self, QueryReferences};
use crate::catalog::oids::relation_oid;
use crate::parse::names::quote_if_needed;
use crate::parse::{offset_of, parse_expression, parse_query, relation_literals};
use crate::{Catalog, Context, Relation, SqlError, SqlState};

/// A default, a check or an index predicate with qualified names.
pub(super) fn expression(text: &str, catalog: &Catalog) -> Result<String, SqlError> {
    let mut qualified = text.to_owned();
    for literal in relation_literals(text)?.into_iter().rev() {
        if let Some((_, name)) = named(&literal.name, catalog) {
            let name = quote_if_needed(name).replace('\'', "''");
            qualified.replace_range(literal.range, &format!("'public.{name}'"));
        }
    }
    Ok(qualified)
}

/// As [`expression`], in parentheses where `CREATE TABLE` needs them after `DEFAULT`.
pub(super) fn operand(text: &str, catalog: &Catalog) -> Result<String, SqlError> {
    let qualified = expression(text, catalog)?;
    Ok(match parse_expression(text) {
        // The key expressions of an index are a list.
        Err(_)
        | Ok(
            Expr::Value(_)
            | Expr::Nested(_)
            | Expr::Function(_)
            | Expr::Cast { .. }
            | Expr::Array(_)
            | Expr::Identifier(_),
        ) => qualified,
        Ok(_) => format!("({qualified})"),
    })
}

/// The oids of the relations and sequences that string literals in `text` name.
pub(super) fn named_in(text: &str, catalog: &Catalog) -> BTreeSet<u32> {
    let literals = relation_literals(text).unwrap_or_default();
    literals.iter().filter_map(|literal| Some(named(&literal.name, catalog)?.0)).collect()
}

fn named<'c>(name: &str, catalog: &'c Catalog) -> Option<(u32, &'c str)> {
    let oid = relation_oid(catalog, name).ok()?;
    let sequence = catalog.sequences.values().find(|sequence| sequence.oid == oid);
    let name = sequence.map(|it| &it.name).or_else(|| Some(&catalog.relation_by_oid(oid)?.name))?;
    Some((oid, name))
}

/// Resolves the names in the query of a view.
pub(super) fn references(view: &Relation, catalog: &Catalog) -> Result<QueryReferences, SqlError> {
    let query = parse_query(view.definition.as_deref().unwrap_or_default())?;
    analyze::query_references(&query, catalog, &Context::new("", ""))
}

/// The query of a view with qualified names, returning exactly the columns of the view.
pub(super) fn view(view: &Relation, catalog: &Catalog) -> Result<String, SqlError> {
    let text = view.definition.as_deref().unwrap_or_default();
    let found = references(view, catalog)?;
    let offsets: BTreeSet<usize> =
        found.unqualified.iter().map(|at| offset_of(text, *at)).collect();
    let mut query = text.to_owned();
    offsets.into_iter().rev().for_each(|offset| query.insert_str(offset, "public."));
    let query = expression(&query, catalog)?;
    let returned: Vec<&str> = found.columns.iter().map(String::as_str).collect();
    let wanted: Vec<&str> = view.columns.iter().map(|column| column.name.as_str()).collect();
    if returned == wanted {
        return Ok(query);
    }
    let list: Vec<String> = wanted.iter().map(|name| quote_if_needed(name)).collect();
    let (list, alias) = (list.join(", "), quote_if_needed(&view.name));
    // `CREATE VIEW` gave the columns other names.
    if returned.len() == wanted.len() {
        return Ok(format!("SELECT {list} FROM ({query}) AS {alias} ({list})"));
    }
    // A `*` has gained columns since the view was created.
    if wanted.iter().all(|name| returned.iter().filter(|other| *other == name).count() == 1) {
        return Ok(format!("SELECT {list} FROM ({query}) AS {alias}"));
    }
    let message = format!("the columns of view \"{}\" no longer match its query", view.name);
    Err(SqlError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
        .detail("A table that it reads with * has gained columns.")
        .hint("Drop the view and create it again with an explicit select list."))
}
