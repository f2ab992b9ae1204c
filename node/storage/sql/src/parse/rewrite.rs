//! Forms of PostgreSQL's grammar that sqlparser reads otherwise, written in forms that
//! it reads rightly.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use super::WEAKER_LOCK;
use super::tokens::is_keyword;

pub(super) fn prepare(tokens: &mut Vec<TokenWithSpan>) {
    table_command(tokens);
    source_of_insert(tokens);
    weaker_locks(tokens);
    drop_concurrently(tokens);
    from_only(tokens);
    qualified_equals_any(tokens);
    dollar_quoted_comment(tokens);
}

/// sqlparser accepts no dollar quotes in `COMMENT ON ... IS`.
fn dollar_quoted_comment(tokens: &mut [TokenWithSpan]) {
    if let [first, .., last] = tokens
        && is_keyword(&first.token, "comment")
        && let Token::DollarQuotedString(text) = &last.token
    {
        last.token = Token::SingleQuotedString(text.value.clone());
    }
}

/// No table inherits from another, so `FROM ONLY t` is `FROM t`.
fn from_only(tokens: &mut Vec<TokenWithSpan>) {
    tokens.dedup_by(|next, first| {
        is_keyword(&first.token, "from") && is_keyword(&next.token, "only")
    });
}

/// sqlparser accepts only plain operators before ANY, not `OPERATOR(pg_catalog.=)`.
fn qualified_equals_any(tokens: &mut Vec<TokenWithSpan>) {
    let is_match = |tokens: &[TokenWithSpan]| {
        is_keyword(&tokens[0].token, "operator")
            && tokens[1].token == Token::LParen
            && is_keyword(&tokens[2].token, "pg_catalog")
            && tokens[3].token == Token::Period
            && tokens[4].token == Token::Eq
            && tokens[5].token == Token::RParen
            && is_keyword(&tokens[6].token, "any")
    };
    while let Some(at) = tokens.windows(7).position(is_match) {
        tokens.remove(at + 5);
        tokens.drain(at..at + 4);
    }
}

/// sqlparser lacks `FOR NO KEY UPDATE` and `FOR KEY SHARE`. They become `FOR UPDATE` and
/// `FOR SHARE`, after a clause `FOR SHARE OF` [`WEAKER_LOCK`].
fn weaker_locks(tokens: &mut Vec<TokenWithSpan>) {
    for (words, weaker) in [(&["for", "no", "key", "update"][..], 2), (&["for", "key", "share"], 1)]
    {
        let is_lock = |tokens: &[TokenWithSpan]| {
            tokens.iter().zip(words).all(|(token, word)| is_keyword(&token.token, word))
        };
        while let Some(at) = tokens.windows(words.len()).position(is_lock) {
            let span = tokens[at].span;
            let marker = ["SHARE", "OF", WEAKER_LOCK, "FOR"].map(Token::make_keyword);
            tokens.splice(at + 1..=at + weaker, marker.map(|token| TokenWithSpan { token, span }));
        }
    }
}

/// An index is dropped at once, with or without CONCURRENTLY.
fn drop_concurrently(tokens: &mut Vec<TokenWithSpan>) {
    let words = ["drop", "index", "concurrently"];
    if tokens.len() > 3 && tokens.iter().zip(words).all(|(t, word)| is_keyword(&t.token, word)) {
        tokens.remove(2);
    }
}

fn word(text: &str, keyword: Keyword) -> Token {
    Token::Word(Word { value: text.to_owned(), quote_style: None, keyword })
}

/// `TABLE t` is `SELECT * FROM t`.
fn table_command(tokens: &mut Vec<TokenWithSpan>) {
    let Some(first) = tokens.first().filter(|first| is_keyword(&first.token, "table")) else {
        return;
    };
    let span = first.span;
    let written = [word("SELECT", Keyword::SELECT), Token::Mul, word("FROM", Keyword::FROM)];
    tokens.splice(..1, written.map(|token| TokenWithSpan { token, span }));
}

/// In `INSERT INTO t SELECT 1 ON CONFLICT ...` the word ON would be read as the name of
/// the column: the query goes into parentheses.
fn source_of_insert(tokens: &mut Vec<TokenWithSpan>) {
    let is = |index: usize, name: &str| {
        tokens.get(index).is_some_and(|token| is_keyword(&token.token, name))
    };
    if !is(0, "insert") {
        return;
    }
    let mut depth = 0usize;
    let mut source = None;
    for index in 1..tokens.len() {
        match tokens[index].token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ if depth > 0 => {}
            _ if source.is_none() && (is(index, "select") || is(index, "with")) => {
                source = Some(index);
            }
            _ if is(index, "on") && is(index + 1, "conflict") => {
                let Some(source) = source else { return };
                let close = TokenWithSpan { token: Token::RParen, span: tokens[index].span };
                let open = TokenWithSpan { token: Token::LParen, span: tokens[source].span };
                tokens.insert(index, close);
                tokens.insert(source, open);
                return;
            }
            _ => {}
        }
    }
}
