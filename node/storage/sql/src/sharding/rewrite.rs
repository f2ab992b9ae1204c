//! Turning a modified syntax tree back into a statement.

use sqlparser::ast;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Location, Token, Tokenizer};

use crate::parse::parse_whole;
use crate::statement::{Body, Statement};

/// The statement with its literals, in a form that prints faithfully.
///
/// The parser's printer takes `''` and `\'` in the value of a plain string for quotes that are
/// already escaped, which would alter the string or end it early. It prints `E'...'` correctly.
pub(super) fn printable(statement: &Statement) -> Option<Statement> {
    let text = statement.text();
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize_with_location().ok()?;
    let mut characters = text.chars();
    let mut position = Location { line: 1, column: 1 };
    let mut rewritten = String::with_capacity(text.len());
    for token in tokens {
        let start = rewritten.len();
        while position < token.span.end {
            let Some(character) = characters.next() else { break };
            rewritten.push(character);
            position = match character {
                '\n' => Location { line: position.line + 1, column: 1 },
                _ => Location { column: position.column + 1, ..position },
            };
        }
        if let Token::SingleQuotedString(value) = token.token
            && (value.contains("''") || value.contains("\\'"))
        {
            rewritten.truncate(start);
            rewritten.push_str(&format!(" {}", ast::Value::EscapedStringLiteral(value)));
        }
    }
    parse_whole(&rewritten).ok()
}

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
