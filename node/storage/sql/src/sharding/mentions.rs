//! The tables and views that a statement reads or writes.

use std::collections::BTreeSet;

use super::route::relation_of;
use crate::catalog::mentions::reached;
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
