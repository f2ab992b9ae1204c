//! The tables and views that a statement reads or writes.

use std::collections::BTreeSet;

use sqlparser::ast;

use super::route::relation_of;
use crate::parse::parse_query;
use crate::statement::{Body, CopySource, Kind, Statement};
use crate::{Catalog, Relation, walk};

/// The tables that a statement names.
pub(super) fn mentions(statement: &Statement, catalog: &Catalog) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    if let Body::Statement(ast) = statement.body() {
        walk::relations(ast, |name| {
            names.extend(relation_of(name, catalog).map(|relation| relation.name.clone()));
        });
    }
    names
}

/// The tables and views that a query, DML or COPY may use, also through views.
pub fn relations_used<'c>(statement: &Statement, catalog: &'c Catalog) -> Vec<&'c Relation> {
    match (statement.kind(), statement.body()) {
        (Kind::Copy(copy), _) => match &copy.source {
            CopySource::Query(query) => relations_used(query, catalog),
            CopySource::Table { table, .. } => {
                catalog.relation(table).map(|table| &**table).into_iter().collect()
            }
        },
        (_, Body::Statement(ast)) => reached(&**ast, catalog),
        _ => Vec::new(),
    }
}

/// Each relation that a tree names, directly or through views, once. It includes one whose name
/// is hidden by a common table expression.
pub(crate) fn reached<'c>(tree: &impl ast::Visit, catalog: &'c Catalog) -> Vec<&'c Relation> {
    fn add<'c>(tree: &impl ast::Visit, catalog: &'c Catalog, found: &mut Vec<&'c Relation>) {
        walk::relations(tree, |name| {
            let relation = relation_of(name, catalog);
            let new = relation.filter(|new| found.iter().all(|known| known.name != new.name));
            found.extend(new);
        });
    }
    let (mut found, mut expanded) = (Vec::new(), 0);
    add(tree, catalog, &mut found);
    while let Some(relation) = found.get(expanded) {
        if let Some(Ok(query)) = relation.definition.as_deref().map(parse_query) {
            add(&query, catalog, &mut found);
        }
        expanded += 1;
    }
    found
}
