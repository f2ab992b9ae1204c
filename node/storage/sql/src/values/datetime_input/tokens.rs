//! The parts that a text of a date or a time consists of.

use super::Fault;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Token<'a> {
    Word(&'a str),
    /// Digits only.
    Number(&'a str),
    /// `123.45`
    Decimal(&'a str),
    /// `03:04:05.6`
    Time(&'a str),
    /// Two or three fields with `-`, `/` or `.` between them.
    Date(&'a str),
    /// Seconds eastwards.
    Offset(i32),
}

/// At most this many tokens; PostgreSQL allows 25 fields.
pub(super) const MOST_TOKENS: usize = 25;

pub(super) fn tokens(text: &str) -> Result<Vec<Token<'_>>, Fault> {
    let mut tokens = Vec::with_capacity(4);
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_ascii_whitespace() || ",\"{}".contains(c));
        let Some(first) = rest.bytes().next() else { return Ok(tokens) };
        if tokens.len() == MOST_TOKENS {
            return Err(Fault::Syntax);
        }
        let (token, length) = match first {
            b'0'..=b'9' => numeric_token(rest),
            b'+' | b'-' => signed_token(rest)?,
            _ if first.is_ascii_alphabetic() => word_token(rest),
            _ => return Err(Fault::Syntax),
        };
        tokens.push(token);
        rest = &rest[length..];
    }
}

pub(super) fn run(text: &str, accept: impl Fn(u8) -> bool) -> usize {
    text.bytes().position(|byte| !accept(byte)).unwrap_or(text.len())
}

pub(super) fn digits(text: &str) -> usize {
    run(text, |byte| byte.is_ascii_digit())
}

pub(super) fn numeric_token(text: &str) -> (Token<'_>, usize) {
    let first = digits(text);
    match text.as_bytes().get(first) {
        Some(b':') => {
            let length = run(text, |byte| byte.is_ascii_digit() || byte == b':' || byte == b'.');
            (Token::Time(&text[..length]), length)
        }
        Some(separator @ (b'-' | b'/' | b'.')) => date_token(text, first, *separator),
        _ => (Token::Number(&text[..first]), first),
    }
}

/// A date with separators, or a number with a fraction. `first` is the length of the
/// first field.
pub(super) fn date_token(text: &str, first: usize, separator: u8) -> (Token<'_>, usize) {
    let second_start = first + 1;
    let field = |start: usize| {
        let rest = &text[start..];
        match rest.bytes().next() {
            Some(byte) if byte.is_ascii_alphabetic() => run(rest, |b| b.is_ascii_alphabetic()),
            _ => digits(rest),
        }
    };
    let second = field(second_start);
    let end = second_start + second;
    if second == 0 && separator != b'.' {
        return (Token::Number(&text[..first]), first);
    }
    if text.as_bytes().get(end) == Some(&separator) {
        let third = field(end + 1);
        if third > 0 {
            let length = end + 1 + third;
            return (Token::Date(&text[..length]), length);
        }
    }
    if separator == b'.' && text[second_start..end].bytes().all(|byte| byte.is_ascii_digit()) {
        return (Token::Decimal(&text[..end]), end);
    }
    (Token::Date(&text[..end]), end)
}

/// An offset from UTC, `-infinity` or `+infinity`.
pub(super) fn signed_token(text: &str) -> Result<(Token<'_>, usize), Fault> {
    let space = run(&text[1..], |byte| byte.is_ascii_whitespace());
    let rest = &text[1 + space..];
    let word = run(rest, |byte| byte.is_ascii_alphabetic());
    if word > 0 && space == 0 {
        let length = 1 + word;
        return Ok((Token::Word(&text[..length]), length));
    }
    let length = run(rest, |byte| byte.is_ascii_digit() || byte == b':');
    let seconds = offset(&rest[..length])?;
    let seconds = if text.starts_with('-') { -seconds } else { seconds };
    Ok((Token::Offset(seconds), 1 + space + length))
}

/// `2`, `02`, `0230`, `02:30`, `02:30:15`
pub(super) fn offset(text: &str) -> Result<i32, Fault> {
    let parts: Vec<&str> = text.split(':').collect();
    let number = |part: &str| part.parse::<i32>().map_err(|_| Fault::Syntax);
    let (hours, minutes, seconds) = match parts.as_slice() {
        [all] if all.len() <= 2 => (number(all)?, 0, 0),
        [all] if all.len() <= 4 => (number(all)? / 100, number(all)? % 100, 0),
        [all] if all.len() <= 6 => {
            (number(all)? / 10_000, number(all)? / 100 % 100, number(all)? % 100)
        }
        [hours, minutes] => (number(hours)?, number(minutes)?, 0),
        [hours, minutes, seconds] => (number(hours)?, number(minutes)?, number(seconds)?),
        _ => return Err(Fault::Syntax),
    };
    if !(0..=15).contains(&hours) || !(0..60).contains(&minutes) || !(0..60).contains(&seconds) {
        return Err(Fault::Displacement);
    }
    Ok(hours * 3600 + minutes * 60 + seconds)
}

/// A word, a zone's name with all that may be in one, or a date that begins with a
/// month's name.
pub(super) fn word_token(text: &str) -> (Token<'_>, usize) {
    let letters = run(text, |byte| byte.is_ascii_alphabetic());
    match text.as_bytes().get(letters) {
        Some(separator @ (b'-' | b'/' | b'.'))
            if month(&text[..letters]).is_some()
                && text.as_bytes().get(letters + 1).is_some_and(u8::is_ascii_digit) =>
        {
            match date_token(text, letters, *separator) {
                (Token::Decimal(date), length) => (Token::Date(date), length),
                token => token,
            }
        }
        Some(b'/' | b'_' | b'+' | b'-') => {
            let length = run(text, |byte| {
                byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'_' | b'+' | b'-' | b':')
            });
            (Token::Word(&text[..length]), length)
        }
        _ => (Token::Word(&text[..letters]), letters),
    }
}

/// From 1.
pub fn month(word: &str) -> Option<i32> {
    const MONTHS: [&str; 12] = [
        "january",
        "february",
        "march",
        "april",
        "may",
        "june",
        "july",
        "august",
        "september",
        "october",
        "november",
        "december",
    ];
    let lower = word.to_ascii_lowercase();
    if lower == "sept" {
        return Some(9);
    }
    let found = MONTHS.iter().position(|month| lower == month[..3] || lower == *month)?;
    Some(found as i32 + 1)
}

pub(super) fn is_day_of_week(word: &str) -> bool {
    matches!(
        word,
        "sun"
            | "sunday"
            | "mon"
            | "monday"
            | "tue"
            | "tues"
            | "tuesday"
            | "wed"
            | "weds"
            | "wednesday"
            | "thu"
            | "thur"
            | "thurs"
            | "thursday"
            | "fri"
            | "friday"
            | "sat"
            | "saturday"
    )
}
