//! Finds references to relations in the SQL text that the catalog stores.

use std::ops::Range;

use sqlparser::tokenizer::{Location, Token};

use super::tokens::{Positions, is_keyword};
use crate::SqlError;

/// Functions whose first argument is a `regclass`.
const SEQUENCE_FUNCTIONS: [&str; 3] = ["nextval", "currval", "setval"];

/// A string literal that names a relation, as in `nextval('s')` or `'t'::regclass`.
pub(crate) struct RelationLiteral {
    /// The bytes of the literal, quotes included.
    pub range: Range<usize>,
    pub name: String,
}

/// All string literals of an expression or a query that name relations, in order.
pub(crate) fn relation_literals(text: &str) -> Result<Vec<RelationLiteral>, SqlError> {
    let positions = Positions::new(text);
    let mut tokens = super::tokens_of(text, &positions)?;
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let token = |at: Option<usize>| at.and_then(|at| tokens.get(at)).map(|token| &token.token);
    let is_word = |at, word| token(at).is_some_and(|token| is_keyword(token, word));
    let offset = |location| text.len() - positions.rest(location).len();
    let mut literals = Vec::new();
    for (at, literal) in tokens.iter().enumerate() {
        let Token::SingleQuotedString(name) = &literal.token else { continue };
        let is_cast =
            token(Some(at + 1)) == Some(&Token::DoubleColon) && is_word(Some(at + 2), "regclass");
        let is_argument = token(at.checked_sub(1)) == Some(&Token::LParen)
            && SEQUENCE_FUNCTIONS.iter().any(|function| is_word(at.checked_sub(2), function));
        if is_cast || is_argument {
            let range = offset(literal.span.start)..offset(literal.span.end);
            literals.push(RelationLiteral { range, name: name.clone() });
        }
    }
    Ok(literals)
}

/// The byte offset of a location that the parser reported for `text`.
pub(crate) fn offset_of(text: &str, location: Location) -> usize {
    text.len() - Positions::new(text).rest(location).len()
}
