//! What a comment says to Rung: `/* cache 60s */`.

use std::time::Duration;

use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Token, Tokenizer, Whitespace};

/// The longest time that an answer may be kept.
const LONGEST: Duration = Duration::from_secs(24 * 3600);

/// How long the answer may be kept, if this is a comment that says so.
pub fn keep_for(space: &Whitespace) -> Option<Duration> {
    let (Whitespace::MultiLineComment(text) | Whitespace::SingleLineComment { comment: text, .. }) =
        space
    else {
        return None;
    };
    let mut words = text.split_whitespace();
    let is_ours = words.next()?.eq_ignore_ascii_case("cache");
    let time = words.next().filter(|_| is_ours && words.next().is_none())?;
    Some(rung_duration::parse(time).ok()?.min(LONGEST))
}

/// How long the answer to a statement may be kept, if a comment of it says so. It need not be
/// one that this crate understands.
pub fn kept_for(text: &str) -> Option<Duration> {
    // Most have no comment.
    let has_comment = text.contains("/*") || text.contains("--");
    if !has_comment || !text.to_ascii_lowercase().contains("cache") {
        return None;
    }
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize().ok()?;
    let mut times = tokens.iter().filter_map(|token| match token {
        Token::Whitespace(space) => keep_for(space),
        _ => None,
    });
    times.next_back()
}
