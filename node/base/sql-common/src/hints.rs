//! What a comment says to Rung: `/* cache 60s */`.

use std::time::Duration;

use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Token, Tokenizer, Whitespace};

/// The longest time that an answer may be kept.
const LONGEST: Duration = Duration::from_secs(24 * 3600);

/// How long the answer may be kept, if this is a comment that says so.
pub(super) fn keep_for(space: &Whitespace) -> Option<Duration> {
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
        assert_eq!(super::kept_for(any), Some(std::time::Duration::from_secs(2)));
        assert_eq!(super::kept_for("SELECT 1 /* app */"), None);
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
