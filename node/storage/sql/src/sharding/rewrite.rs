//! Turning a modified syntax tree back into a statement.

use sqlparser::ast;

use crate::parse::parse_whole;
use crate::statement::{Body, Statement};

/// Parses the text that a tree was printed as. `None` if it means anything else than the tree.
pub(super) fn reparsed(tree: &ast::Statement, text: &str) -> Option<Statement> {
    parse_whole(text).ok().filter(|statement| tree_of(statement) == Some(tree))
}

pub(super) fn tree_of(statement: &Statement) -> Option<&ast::Statement> {
    match statement.body() {
        Body::Statement(tree) => Some(tree),
        _ => None,
    }
}
