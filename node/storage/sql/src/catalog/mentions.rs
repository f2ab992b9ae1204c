//! The relations that a syntax tree names.

use sqlparser::ast::{self, ObjectName};

use crate::parse::names::folded;
use crate::parse::parse_query;
use crate::{Catalog, Relation, walk};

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

pub(crate) fn relation_of<'c>(name: &ObjectName, catalog: &'c Catalog) -> Option<&'c Relation> {
    let parts = &name.0;
    let last = folded(parts.last()?.as_ident()?);
    let schema = parts.len().checked_sub(2).and_then(|at| parts[at].as_ident()).map(folded);
    let is_ours = schema.is_none_or(|schema| schema == "public");
    catalog.relation(&last).filter(|_| is_ours).map(|relation| &**relation)
}
