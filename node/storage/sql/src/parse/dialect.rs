//! sqlparser's PostgreSQL dialect, with PostgreSQL's operator precedence and operator tokens.

use sqlparser::ast::{Expr, UnaryOperator};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use super::tokens::{Positions, is_keyword};
use crate::{SqlError, SqlState};

const BASE: PostgreSqlDialect = PostgreSqlDialect {};

#[derive(Debug)]
pub(super) struct Postgres;

/// Delegates methods to [`BASE`]. The lists contain all that it overrides, except what would
/// change this frozen dialect, in which stored views and defaults are parsed again:
///
/// - New syntax: table inheritance markers, column `OPTIONS`, options without a value, partitions,
///   groups, `0x` integers, typed strings of custom types, comparisons in `BETWEEN`.
/// - Stricter rules for string aliases, interval units and `CREATE ROLE`.
/// - `COPY` data within the query string, which would swallow the statements that follow.
macro_rules! inherit {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result { BASE.$name($($argument),*) })*
    };
    ($($flag:ident)*) => { inherit! { $($flag() -> bool;)* } };
}

impl Dialect for Postgres {
    inherit! {
        dialect() -> std::any::TypeId;
        is_identifier_start(character: char) -> bool;
        is_identifier_part(character: char) -> bool;
        is_delimited_identifier_start(character: char) -> bool;
        is_custom_operator_part(character: char) -> bool;
        is_reserved_for_identifier(keyword: Keyword) -> bool;
        is_table_alias(keyword: &Keyword, parser: &mut Parser<'_>) -> bool;
        prec_value(precedence: Precedence) -> u8;
    }
    inherit! {
        supports_unicode_string_literal supports_filter_during_aggregation supports_group_by_expr
        supports_alter_user_as_alter_role allow_extract_custom allow_extract_single_quotes
        supports_create_index_with_clause supports_explain_with_utility_options
        supports_listen_notify supports_exclude_constraint supports_factorial_operator
        supports_bitwise_shift_operators supports_comment_on supports_load_extension
        supports_named_fn_args_with_colon_operator supports_named_fn_args_with_expr_name
        supports_empty_projections supports_nested_comments supports_string_escape_constant
        supports_numeric_literal_underscores supports_array_typedef_with_brackets
        supports_geometric_types supports_order_by_using_operator supports_set_names
        supports_alter_column_type_using supports_left_associative_joins_without_parens
        supports_notnull_operator supports_interval_options supports_insert_table_alias
        supports_create_table_like_parenthesized supports_select_wildcard_with_alias
        supports_comma_separated_trim supports_xml_expressions supports_aliased_function_args
        supports_comment_optimizer_hint supports_cte_materialization
        supports_add_column_if_not_exists supports_tilde_like_match_operator
        supports_named_fn_args_with_assignment_operator
    }

    /// A stored view may have `VALUE` for `VALUES`.
    fn supports_singular_value_keyword(&self) -> bool {
        true
    }

    /// A stored view may name a table with a reserved word, such as `limit`, without quotes.
    fn is_table_factor(&self, _: &Keyword, _: &mut Parser<'_>) -> bool {
        true
    }

    /// A sign binds more tightly than `^`, and other prefix operators less tightly than `+`.
    fn parse_prefix(&self, parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        let (op, precedence) = match parser.peek_token_ref().token {
            Token::Minus => (UnaryOperator::Minus, Precedence::AtTz),
            Token::Plus => (UnaryOperator::Plus, Precedence::AtTz),
            Token::Tilde => (UnaryOperator::BitwiseNot, Precedence::PgOther),
            Token::AtSign => (UnaryOperator::PGAbs, Precedence::PgOther),
            Token::PGSquareRoot => (UnaryOperator::PGSquareRoot, Precedence::PgOther),
            Token::PGCubeRoot => (UnaryOperator::PGCubeRoot, Precedence::PgOther),
            _ => return None,
        };
        parser.advance_token();
        let operand = parser.parse_subexpr(BASE.prec_value(precedence));
        Some(operand.map(|it| Expr::UnaryOp { op, expr: Box::new(it) }))
    }

    /// Pattern operators and `OPERATOR(...)` rank with `||`, not with `=`. Before `ANY`, sqlparser
    /// would also apply that precedence within the parentheses.
    fn get_next_precedence(&self, parser: &Parser<'_>) -> Option<Result<u8, ParserError>> {
        let [token, next] = [0, 1].map(|at| &parser.peek_nth_token_ref(at).token);
        let is_other = is_keyword(token, "operator")
            || operator_text(token).is_some_and(|it| it.contains('~'))
                && !["any", "some", "all"].iter().any(|word| is_keyword(next, word));
        let other = is_other.then(|| Ok(BASE.prec_value(Precedence::PgOther)));
        other.or_else(|| BASE.get_next_precedence(parser))
    }
}

fn operator_text(token: &Token) -> Option<String> {
    let is_frequent = matches!(token, Token::Word(_) | Token::Whitespace(_) | Token::Number(..));
    let text = (!is_frequent).then(|| token.to_string())?;
    text.chars().all(|it| BASE.is_custom_operator_part(it)).then_some(text)
}

/// Adjacent operator characters form one operator. Trailing signs are separate, as in `id>-1`,
/// unless the operator has a character that standard SQL's operators lack.
pub(super) fn regroup_operators(
    tokens: Vec<TokenWithSpan>,
    source: &Positions,
) -> Vec<TokenWithSpan> {
    let (mut result, mut tokens) = (Vec::new(), tokens.into_iter().peekable());
    while let Some(first) = tokens.next() {
        let (Some(mut text), mut span) = (operator_text(&first.token), first.span) else {
            result.push(first);
            continue;
        };
        while let Some(more) = tokens.peek().and_then(|it| operator_text(&it.token)) {
            text += &more;
            span.end = tokens.next().map_or(span.end, |it| it.span.end);
        }
        if text.len() > 2 && text.starts_with("<>") && source.rest(span.start).starts_with('!') {
            text.replace_range(..2, "!=");
        }
        // sqlparser misses a comment that touches an operator. Left whole, that is an error.
        let is_standard = text.chars().all(|it| "+-*/<>=".contains(it)) && !text.contains("--");
        let head = if is_standard { text.trim_end_matches(['+', '-']) } else { &text };
        let (head, signs) = text.split_at(head.len().max(1));
        for piece in std::iter::once(head).chain(signs.matches(['+', '-'])) {
            let known = Tokenizer::new(&BASE, piece).tokenize().ok().filter(|it| it.len() == 1);
            let token = known.map_or(Token::CustomBinaryOperator(piece.into()), |it| it[0].clone());
            result.push(TokenWithSpan { token, span });
        }
    }
    result
}

/// Rejects a number that touches a name. sqlparser would read `0b101` as 0 with the alias `b101`.
pub(super) fn check_numbers(tokens: &[TokenWithSpan], source: &Positions) -> Result<(), SqlError> {
    for (at, token) in tokens.iter().enumerate() {
        let Token::Number(_, has_suffix) = token.token else { continue };
        let name = tokens.get(at + 1).filter(|next| {
            next.span.start == token.span.end
                && matches!(&next.token, Token::Word(word) if word.quote_style.is_none())
        });
        if has_suffix || name.is_some() {
            let name = name.map(ToString::to_string).unwrap_or_default();
            let message =
                format!("trailing junk after numeric literal at or near \"{token}{name}\"");
            let mut error = SqlError::new(SqlState::SYNTAX_ERROR, message);
            error.position = source.character(token.span.start);
            return Err(error);
        }
    }
    Ok(())
}
