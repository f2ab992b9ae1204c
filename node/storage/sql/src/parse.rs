//! From text to statements.
//!
//! Queries, DML and changes of the schema are parsed by sqlparser. Commands about
//! the session, transactions and COPY are parsed here, since their grammar is
//! small and PostgreSQL's own.

mod commands;
mod copy;
mod dialect;
mod explain;
mod extras;
mod frozen;
mod kind;
mod limits;
mod literals;
mod memo;
pub(crate) mod names;
mod references;
mod rewrite;
mod schema;
mod session;
mod shape;
mod tokens;
pub(crate) mod types;

use std::time::Duration;

use sqlparser::parser::{Parser, ParserError, ParserOptions};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use crate::statement::{Body, Kind, Statement};
use crate::{SqlError, SqlState};
pub(crate) use extras::{Arbiter, Extras};
pub(crate) use literals::place;
pub(crate) use references::{offset_of, relation_literals};
use tokens::{Positions, Tokens};

/// Bytes of one text that is parsed.
const MAXIMUM_TEXT: usize = 64 << 20;

/// How deep expressions and queries may be nested; a binary operator nests too.
const MAXIMUM_DEPTH: usize = 200;

/// Splits a text at its semicolons and parses each statement. What a thread has parsed
/// not long ago is not parsed again, also where it differs in constants.
pub fn parse(text: &str) -> Result<Vec<Statement>, SqlError> {
    memo::parse(text)
}

/// Parses one statement with its literals.
pub(crate) fn parse_whole(text: &str) -> Result<Statement, SqlError> {
    let statement = parse_text(text)?.pop();
    statement
        .ok_or_else(|| SqlError::new(SqlState::INTERNAL, "the query string contains no statement"))
}

fn parse_text(text: &str) -> Result<Vec<Statement>, SqlError> {
    if text.len() > MAXIMUM_TEXT {
        return Err(SqlError::new(
            SqlState::LIMIT_EXCEEDED,
            format!("statement of {} bytes is longer than {MAXIMUM_TEXT}", text.len()),
        ));
    }
    if let Some(position) = text.find('\0') {
        return Err(SqlError::new(
            SqlState::SYNTAX_ERROR,
            format!("invalid byte 0x00 at byte {position} of the statement"),
        ));
    }
    let positions = Positions::new(text);
    let all = tokens_of(text, &positions)?;
    let mut statements = Vec::new();
    let (mut current, mut keeps) = (Vec::new(), None);
    for token in all {
        match &token.token {
            Token::SemiColon => {
                finish(&mut statements, &mut current, keeps.take(), text, &positions)?;
            }
            Token::EOF => {}
            Token::Whitespace(space) => keeps = rung_sql_common::keep_for(space).or(keeps),
            _ => current.push(token),
        }
    }
    finish(&mut statements, &mut current, keeps, text, &positions)?;
    if statements.is_empty() {
        statements.push(Statement::new("", Kind::Empty, Body::None));
    }
    Ok(statements)
}

fn finish(
    statements: &mut Vec<Statement>,
    tokens: &mut Vec<TokenWithSpan>,
    keeps: Option<Duration>,
    text: &str,
    positions: &Positions<'_>,
) -> Result<(), SqlError> {
    if !tokens.is_empty() {
        let statement = parse_tokens(std::mem::take(tokens), text, positions)?;
        statements.push(statement.kept_for(keeps));
    }
    Ok(())
}

/// Parses the tokens of one statement, which are not empty.
fn parse_tokens(
    tokens: Vec<TokenWithSpan>,
    text: &str,
    positions: &Positions<'_>,
) -> Result<Statement, SqlError> {
    dialect::check_numbers(&tokens, positions)?;
    let own_text = positions.slice(text, &tokens);
    let mut cursor = Tokens::new(tokens, text, positions);
    if let Some((kind, body)) = commands::parse(&mut cursor)? {
        return Ok(Statement::new(own_text, kind, body));
    }
    let mut tokens = cursor.into_rest();
    limits::check(&tokens)?;
    frozen::check_bare_select(&tokens)?;
    let extras = Extras::take(&mut tokens, text, positions)?;
    rewrite::prepare(&mut tokens);
    let writes = kind::writes(&tokens);
    let has_table = tokens.iter().skip(1).any(|it| tokens::is_keyword(&it.token, "table"));
    let mut ast = parse_ast(tokens, positions)?;
    frozen::check(&ast)?;
    if has_table {
        frozen::expand_table_queries(&mut ast);
    }
    let kind = kind::classify(&ast, writes)?;
    let body = Body::Statement(Box::new(ast));
    Ok(Statement::with_extras(own_text, kind, body, extras))
}

fn parse_ast(
    tokens: Vec<TokenWithSpan>,
    positions: &Positions<'_>,
) -> Result<sqlparser::ast::Statement, SqlError> {
    let end = tokens.last().map(|token| token.span.end);
    let mut parser = parser(tokens);
    let statement = parser.parse_statement().map_err(|e| syntax_error(e, positions, end))?;
    match parser.peek_token().token {
        Token::EOF => Ok(statement),
        _ => Err(positions.syntax_error_at(&parser.peek_token())),
    }
}

fn parser(mut tokens: Vec<TokenWithSpan>) -> Parser<'static> {
    frozen::unreserve_first_columns(&mut tokens);
    Parser::new(&dialect::Postgres)
        .with_options(ParserOptions::new().with_unescape(true))
        .with_recursion_limit(MAXIMUM_DEPTH)
        .with_tokens_with_locations(tokens)
}

/// Parses an expression that the catalog keeps as text.
pub(crate) fn parse_expression(text: &str) -> Result<sqlparser::ast::Expr, SqlError> {
    parse_all(text, Parser::parse_expr)
}

/// Parses the name of a type, such as `numeric(10,2)`.
pub(crate) fn parse_type(text: &str) -> Result<sqlparser::ast::DataType, SqlError> {
    parse_all(text, Parser::parse_data_type)
}

/// Parses a query that the catalog keeps as text.
pub(crate) fn parse_query(text: &str) -> Result<sqlparser::ast::Query, SqlError> {
    parse_all(text, |parser| parser.parse_query().map(|query| *query))
}

fn parse_all<T>(
    text: &str,
    parse: impl FnOnce(&mut Parser<'static>) -> Result<T, ParserError>,
) -> Result<T, SqlError> {
    let positions = Positions::new(text);
    let mut parser = parser(tokens_of(text, &positions)?);
    let parsed = parse(&mut parser).map_err(|error| syntax_error(error, &positions, None))?;
    match parser.peek_token().token {
        Token::EOF => Ok(parsed),
        _ => Err(positions.syntax_error_at(&parser.peek_token())),
    }
}

/// The error for a clause that sqlparser accepts and this dialect does not have.
pub(crate) fn unexpected(word: &str) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, format!("syntax error at or near \"{word}\""))
}

/// The parser gives places as text at the end of its message.
fn syntax_error(
    error: ParserError,
    positions: &Positions<'_>,
    end: Option<sqlparser::tokenizer::Location>,
) -> SqlError {
    let message = match error {
        ParserError::RecursionLimitExceeded => {
            return SqlError::new(SqlState::LIMIT_EXCEEDED, "stack depth limit exceeded")
                .hint(format!("Nest expressions and queries less than {MAXIMUM_DEPTH} deep."));
        }
        ParserError::ParserError(message) | ParserError::TokenizerError(message) => message,
    };
    let (what, place) = match message.rsplit_once(" at Line: ") {
        Some((what, place)) => (what, place),
        None => (message.as_str(), ""),
    };
    let location = place.split_once(", Column: ").and_then(|(line, column)| {
        Some(sqlparser::tokenizer::Location {
            line: line.parse().ok()?,
            column: column.parse().ok()?,
        })
    });
    let found = what.rsplit_once("found: ").map_or("", |(_, found)| found);
    if found == "EOF" || (location.is_none() && found.is_empty()) {
        let mut failure = match found {
            "EOF" => SqlError::new(SqlState::SYNTAX_ERROR, "syntax error at end of input"),
            _ => SqlError::new(SqlState::SYNTAX_ERROR, format!("syntax error: {what}")),
        };
        failure.position = end.and_then(|end| positions.character(end));
        return failure;
    }
    let mut failure =
        SqlError::new(SqlState::SYNTAX_ERROR, format!("syntax error at or near \"{found}\""));
    failure.position = location.and_then(|location| positions.character(location));
    failure
}

fn tokens_of(text: &str, positions: &Positions<'_>) -> Result<Vec<TokenWithSpan>, SqlError> {
    let tokens = Tokenizer::new(&dialect::Postgres, text).tokenize_with_location();
    tokens.map(|it| dialect::regroup_operators(it, positions)).map_err(|error| {
        let lower = error.message.to_ascii_lowercase();
        let what = if lower.contains("unterminated string") {
            "unterminated quoted string"
        } else if lower.contains("comment") {
            "unterminated /* comment"
        } else if lower.contains("delimiter") {
            "unterminated quoted identifier"
        } else {
            "syntax error"
        };
        let rest = positions.rest(error.location).trim_end();
        let mut failure =
            SqlError::new(SqlState::SYNTAX_ERROR, format!("{what} at or near \"{rest}\""));
        failure.position = positions.character(error.location);
        failure
    })
}

/// The relation in a locking clause that only marks the next clause as its weaker form.
pub(crate) const WEAKER_LOCK: &str = "_rung_weaker_lock";

#[cfg(test)]
mod tests {
    #[test]
    fn a_comment_says_how_long_an_answer_may_be_kept() {
        let seconds = |text: &str| {
            let statements = crate::parse(text).unwrap();
            statements.iter().map(|it| it.keep_for().map(|time| time.as_secs_f64())).collect()
        };
        let one = |text: &str| -> Option<f64> {
            let all: Vec<Option<f64>> = seconds(text);
            all[0]
        };
        assert_eq!(one("/* cache 60s */ SELECT 1"), Some(60.0));
        assert_eq!(one("  /*cache 250ms*/\nSELECT 1;"), Some(0.25));
        assert_eq!(one("SELECT 1 /* CACHE 5m */ ;"), Some(300.0));
        assert_eq!(one("SELECT /* cache 1h */ 1 -- cache 2h"), Some(7200.0));
        assert_eq!(one("/* cache 99h */ /* app */ SELECT 1"), Some(86400.0));
        let any = "/* cache 2s */ SELECT x FROM t, LATERAL f(t.*) WHERE a @@ '-- cache 1s'";
        assert_eq!(rung_sql_common::kept_for(any), Some(std::time::Duration::from_secs(2)));
        assert_eq!(rung_sql_common::kept_for("SELECT 1 /* app */"), None);
        let several: Vec<Option<f64>> = seconds("/* cache 1s */ SELECT 1; SELECT 2");
        assert_eq!(several, [Some(1.0), None]);
        for other in [
            "SELECT 1",
            "/* cache miss */ SELECT 1",
            "/* cache 60 */ SELECT 1",
            "/* cache 60s please */ SELECT 1",
            "/* cached 60s */ SELECT 1",
            "SELECT '/* cache 60s */'",
            "/* cache 99999999999999999999s */ SELECT 1",
            "/* cache 9999999999999999999h */ SELECT 1",
        ] {
            assert_eq!(one(other), None, "{other}");
        }
    }
}
