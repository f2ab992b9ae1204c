//! Splits a zone file into entries and tokens (RFC 1035, section 5.1).

use super::error::{RecordError, ZoneFileError};

/// A word, or the content of a quoted string. Escapes are not yet resolved, because they
/// mean something else in names than in strings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub(super) raw: &'a str,
    pub(super) quoted: bool,
}

/// A record or a directive: one line, or several within parentheses.
#[derive(Debug, Default)]
pub(super) struct Entry<'a> {
    /// The first line, counted from 1.
    pub(super) line: usize,
    /// The line starts with a space, so the record has the previous record's name.
    pub(super) indented: bool,
    /// Empty for a line that has only a comment.
    pub(super) tokens: Vec<Token<'a>>,
    /// What follows the last `;`.
    pub(super) comment: &'a str,
    /// An unquoted word ends directly at a `;`, which may have been meant as data.
    pub(super) cut_by_comment: bool,
}

pub(super) fn entries(text: &str) -> Result<Vec<Entry<'_>>, ZoneFileError> {
    let mut entries = Vec::new();
    let mut entry = Entry::default();
    let mut depth = 0;
    for (index, line) in text.lines().enumerate() {
        if depth == 0 {
            entry.line = index + 1;
            entry.indented = line.starts_with(char::is_whitespace);
        }
        scan(line, &mut entry, &mut depth).map_err(|error| error.at(index + 1))?;
        if depth == 0 && !(entry.tokens.is_empty() && entry.comment.is_empty()) {
            entries.push(std::mem::take(&mut entry));
        }
    }
    match depth {
        0 => Ok(entries),
        _ => Err(RecordError::UnclosedParenthesis.at(entry.line)),
    }
}

/// The tokens of a single line.
pub(super) fn tokens(line: &str) -> Result<Vec<Token<'_>>, RecordError> {
    let (mut entry, mut depth) = (Entry::default(), 0);
    scan(line, &mut entry, &mut depth)?;
    if depth == 0 { Ok(entry.tokens) } else { Err(RecordError::UnclosedParenthesis) }
}

fn scan<'a>(mut rest: &'a str, entry: &mut Entry<'a>, depth: &mut u32) -> Result<(), RecordError> {
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        match first {
            ';' => {
                entry.comment = &rest[1..];
                break;
            }
            '(' => *depth += 1,
            ')' => *depth = depth.checked_sub(1).ok_or(RecordError::UnopenedParenthesis)?,
            '"' => {
                length = quoted_length(rest)?;
                entry.tokens.push(Token { raw: &rest[1..length - 1], quoted: true });
            }
            _ if first.is_whitespace() => {}
            _ => {
                length = word_length(rest)?;
                entry.tokens.push(Token { raw: &rest[..length], quoted: false });
                entry.cut_by_comment |= rest[length..].starts_with(';');
            }
        }
        rest = &rest[length..];
    }
    Ok(())
}

/// The length of the quoted string at the start of `text`, with both quotes.
fn quoted_length(text: &str) -> Result<usize, RecordError> {
    let mut escaped = false;
    for (at, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !escaped {
            return Ok(at + 1);
        }
        escaped = byte == b'\\' && !escaped;
    }
    Err(RecordError::UnclosedQuote)
}

fn word_length(text: &str) -> Result<usize, RecordError> {
    let mut at = 0;
    let mut escaped = false;
    while let Some(character) = text[at..].chars().next() {
        let mut length = character.len_utf8();
        match character {
            _ if escaped => {}
            ';' | '(' | ')' => break,
            // The value of an SVCB parameter, such as `alpn="h3,h2"`.
            '"' if text[..at].ends_with('=') => length = quoted_length(&text[at..])?,
            _ if character.is_whitespace() => break,
            _ if character.is_control() => return Err(RecordError::ControlCharacter(character)),
            _ => {}
        }
        escaped = character == '\\' && !escaped;
        at += length;
    }
    Ok(at)
}

/// Resolves `\X` and the decimal `\DDD`.
pub(super) fn unescape(raw: &str) -> Result<Vec<u8>, RecordError> {
    let invalid = || RecordError::Escape(raw.chars().take(80).collect());
    let mut bytes = Vec::with_capacity(raw.len());
    let mut rest = raw.as_bytes();
    loop {
        let (byte, tail) = match rest {
            [] => return Ok(bytes),
            [b'\\', a @ b'0'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', tail @ ..] => {
                let digits = [a, b, c].map(|digit| u16::from(digit - b'0'));
                let value = digits[0] * 100 + digits[1] * 10 + digits[2];
                (u8::try_from(value).map_err(|_| invalid())?, tail)
            }
            [b'\\'] | [b'\\', b'0'..=b'9', ..] => return Err(invalid()),
            [b'\\', byte, tail @ ..] | [byte, tail @ ..] => (*byte, tail),
        };
        bytes.push(byte);
        rest = tail;
    }
}
