//! Keeps a view bound to the columns that it was created with.
//!
//! The catalog stores a view's query as written, and it is resolved again after a rename, on a new
//! shard and in a scatter-gather query. A column that was added meanwhile must not extend a `*` or
//! capture a name.

use std::sync::Arc;

use sqlparser::ast::{Expr, Query, TableAlias, TableFactor};

use super::change::Change;
use super::{names, translate};
use crate::parse::parse_query;
use crate::print::to_sql;
use crate::walk::{NodeMut, walk_mut};
use crate::{Catalog, Context, Relation, SqlError, analyze};

/// Rewrites the views whose meaning would change because a relation has gained columns.
pub(super) fn hide_added_columns(change: &mut Change<'_>) -> Result<(), SqlError> {
    let before = change.before;
    for old in before.relations.values() {
        let Some(new) = change.after.relations.get(&old.name) else { continue };
        if new.next_column == old.next_column {
            continue;
        }
        let mut narrow = (**new).clone();
        narrow.columns.retain(|column| column.number < old.next_column);
        let narrow_catalog = with_relation(&change.after, narrow.clone());
        let relations: Vec<_> = change.after.relations.values().cloned().collect();
        for view in relations {
            let Some(definition) = &view.definition else { continue };
            if !translate::mentions_of_view(&view)?.relations.contains(&old.name) {
                continue;
            }
            let mut query = parse_query(definition)?;
            if translated(&query, &narrow_catalog) != translated(&query, &change.after)
                && select_columns(&mut query, &narrow, &narrow_catalog).is_ok()
                // A subquery has no primary key, on which GROUP BY may rely.
                && translated(&query, &change.after).is_some()
            {
                change.put(Relation { definition: Some(to_sql(&query)), ..(*view).clone() });
            }
        }
    }
    Ok(())
}

/// Whether a view provably means the same without a column.
pub(super) fn ignores_column(
    view: &Relation,
    table: &Relation,
    column: &str,
    catalog: &Catalog,
) -> bool {
    let Some(Ok(query)) = view.definition.as_deref().map(parse_query) else { return false };
    let mut narrow = table.clone();
    narrow.columns.retain(|it| it.name != column);
    let without = translated(&query, &with_relation(catalog, narrow));
    without.is_some() && without == translated(&query, catalog)
}

fn with_relation(catalog: &Catalog, relation: Relation) -> Catalog {
    let mut catalog = catalog.clone();
    catalog.relations.insert(relation.name.clone(), Arc::new(relation));
    catalog
}

fn translated(query: &Query, catalog: &Catalog) -> Option<String> {
    analyze::translate_query(query, catalog, &Context::new("", "")).ok().map(|it| it.text)
}

/// Replaces each reference to `table` with a subquery that lists its columns.
fn select_columns(query: &mut Query, table: &Relation, catalog: &Catalog) -> Result<(), SqlError> {
    let list: Vec<_> = table.columns.iter().map(|it| names::quote_if_needed(&it.name)).collect();
    let source = names::quote_if_needed(&table.name);
    let subquery = parse_query(&format!("SELECT {} FROM public.{source}", list.join(", ")))?;
    replace_references(query, &table.name, catalog, |item, alias| {
        let (alias, subquery) = (Some(alias), Box::new(subquery.clone()));
        *item = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
    });
    Ok(())
}

/// Calls `replace` with each `FROM` item that reads `relation`, and the alias that its replacement
/// needs. Common table expressions with the same name are skipped.
pub(super) fn replace_references(
    query: &mut Query,
    relation: &str,
    catalog: &Catalog,
    replace: impl Fn(&mut TableFactor, TableAlias),
) {
    let references = analyze::query_references(query, catalog, &Context::new("", ""));
    walk_mut(query, |node| match node {
        NodeMut::FromItem(item) => {
            let TableFactor::Table { name, alias, args: None, .. } = &*item else { return };
            let Some(last) = name.0.last().and_then(|part| part.as_ident()).cloned() else {
                return;
            };
            let is_cte = name.0.len() == 1
                && references.as_ref().is_ok_and(|it| !it.unqualified.contains(&last.span.start));
            if !is_cte && names::object(name).is_ok_and(|it| it == relation) {
                let own = TableAlias { explicit: true, name: last, columns: Vec::new(), at: None };
                let alias = alias.clone().unwrap_or(own);
                replace(item, alias);
            }
        }
        // An alias cannot be qualified with a schema.
        NodeMut::Expression(Expr::CompoundIdentifier(parts))
            if parts.len() == 3 && names::ident(&parts[1]) == relation =>
        {
            parts.remove(0);
        }
        _ => {}
    });
}
