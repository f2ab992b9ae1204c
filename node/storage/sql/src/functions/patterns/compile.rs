//! Translates PostgreSQL's regular expressions into the syntax of the `regex` crate.

use std::collections::BTreeSet;

use regex::RegexBuilder;
use regex_automata::util::syntax;

use super::search::Pattern;
use super::{MAX_COMPILED_BYTES, invalid};
use crate::{SqlError, SqlState};

/// Inclusive ranges of code points.
pub(super) type Alphabet = BTreeSet<(u32, u32)>;

#[derive(Clone, Copy)]
struct Options<'a> {
    /// Whitespace and comments outside brackets are ignored.
    extended: bool,
    /// `.` and negated brackets match a newline.
    dot_all: bool,
    alphabet: &'a Alphabet,
}

/// Named classes such as `[:alpha:]` cover ASCII and the characters in `alphabet`. With all of
/// Unicode, a counted repetition of one would exceed the size limit.
pub(super) fn compile(
    pattern: &str,
    flags: &str,
    alphabet: &Alphabet,
) -> Result<Pattern, SqlError> {
    let (embedded, pattern) =
        if flags.contains('q') { ("", pattern) } else { split_flags(pattern) };
    let (mut global, mut insensitive, mut extended, mut literal) = (false, false, false, false);
    let (mut dot_all, mut lines) = (true, false);
    for flag in flags.chars().chain(embedded.chars()) {
        match flag {
            'g' => global = true,
            'i' => insensitive = true,
            'c' => insensitive = false,
            'x' => extended = true,
            't' => extended = false,
            'n' | 'm' => (dot_all, lines) = (false, true),
            'p' => (dot_all, lines) = (false, false),
            'w' => (dot_all, lines) = (true, true),
            's' => (dot_all, lines) = (true, false),
            'q' => literal = true,
            // These dialects agree with the default one on patterns without these characters.
            'e' if !pattern.contains('\\') => {}
            'b' if !pattern.contains(['\\', '(', ')', '{', '|', '+', '?']) => {}
            'e' | 'b' => {
                return Err(SqlError::absent(
                    "basic or extended POSIX regular expressions",
                    "Omit the flags b and e.",
                ));
            }
            _ => {
                return Err(SqlError::new(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!("invalid regular expression option: \"{flag}\""),
                ));
            }
        }
    }
    let options = Options { extended, dot_all, alphabet };
    let translated = if literal { regex::escape(pattern) } else { translate(pattern, options)? };
    let regex = RegexBuilder::new(&translated)
        .case_insensitive(insensitive)
        .dot_matches_new_line(dot_all)
        .multi_line(lines)
        .size_limit(MAX_COMPILED_BYTES)
        .build();
    let syntax = syntax::Config::new()
        .case_insensitive(insensitive)
        .dot_matches_new_line(dot_all)
        .multi_line(lines);
    regex.map(|regex| Pattern::new(regex, syntax, global)).map_err(|error| {
        let text = error.to_string();
        invalid(text.lines().last().unwrap_or_default().trim_start_matches("error: "))
    })
}

/// Splits leading flags, as in `(?i)abc`, from the rest of a pattern.
fn split_flags(pattern: &str) -> (&str, &str) {
    if let Some(literal) = pattern.strip_prefix("***=") {
        return ("q", literal);
    }
    let pattern = pattern.strip_prefix("***:").unwrap_or(pattern);
    let split = pattern.strip_prefix("(?").and_then(|rest| rest.split_once(')'));
    split
        .filter(|(flags, _)| flags.chars().all(|it| "bceimnpqstwx".contains(it)))
        .unwrap_or(("", pattern))
}

fn translate(pattern: &str, options: Options<'_>) -> Result<String, SqlError> {
    let mut out = String::with_capacity(pattern.len() + 8);
    let mut rest = pattern;
    while let Some(letter) = rest.chars().next() {
        let after = &rest[letter.len_utf8()..];
        rest = match letter {
            '\\' => escape_sequence(&mut out, after)?,
            '[' => bracket(&mut out, after, options)?,
            '#' if options.extended => {
                after.split_once('\n').map_or("", |(_, next_line)| next_line)
            }
            _ if options.extended && letter.is_whitespace() => after,
            '(' if after.starts_with("?=")
                || after.starts_with("?!")
                || after.starts_with("?<") =>
            {
                return Err(SqlError::not_supported(
                    "lookahead or lookbehind in a regular expression",
                    "Match the surrounding text too, and use a capture group.",
                ));
            }
            '{' if !after.starts_with(|c: char| c.is_ascii_digit()) => {
                out.push_str("\\{");
                after
            }
            letter => {
                out.push(letter);
                after
            }
        };
    }
    Ok(out)
}

/// Translates the escape after a backslash, and returns the remaining pattern.
fn escape_sequence<'t>(out: &mut String, rest: &'t str) -> Result<&'t str, SqlError> {
    let Some(letter) = rest.chars().next() else {
        return Err(invalid("invalid escape \\ sequence"));
    };
    match letter {
        'y' => out.push_str("\\b"),
        'Y' => out.push_str("\\B"),
        'm' => out.push_str("\\b{start}"),
        'M' => out.push_str("\\b{end}"),
        'A' => out.push_str("\\A"),
        'Z' => out.push_str("\\z"),
        '1'..='9' => {
            return Err(SqlError::not_supported(
                "a back reference in a regular expression",
                "Match the parts one by one and compare them.",
            ));
        }
        'b' => out.push_str("\\x08"),
        'B' => out.push_str("\\\\"),
        'e' => out.push_str("\\x1b"),
        '0' => out.push_str("\\x00"),
        'd' => out.push_str("[0-9]"),
        'D' => out.push_str("[^0-9]"),
        'w' | 'W' | 's' | 'S' | 'a' | 'f' | 'n' | 'r' | 't' | 'v' | 'x' | 'u' | 'U' => {
            out.push('\\');
            out.push(letter);
        }
        letter if letter.is_ascii_alphanumeric() => {
            return Err(invalid("invalid escape \\ sequence"));
        }
        letter => out.push_str(&regex::escape(letter.encode_utf8(&mut [0; 4]))),
    }
    Ok(&rest[letter.len_utf8()..])
}

/// Translates the bracket expression after `[`, and returns the remaining pattern.
fn bracket<'t>(out: &mut String, rest: &'t str, options: Options<'_>) -> Result<&'t str, SqlError> {
    if let Some(after) = rest.strip_prefix("[:<:]]") {
        out.push_str("\\b{start}");
        return Ok(after);
    }
    if let Some(after) = rest.strip_prefix("[:>:]]") {
        out.push_str("\\b{end}");
        return Ok(after);
    }
    let mut rest = rest;
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push_str(if options.dot_all { "^" } else { r"^[\n]" });
        rest = after;
    }
    let mut first = true;
    loop {
        let Some(letter) = rest.chars().next() else {
            return Err(invalid("brackets [] not balanced"));
        };
        let after = &rest[letter.len_utf8()..];
        rest = match letter {
            ']' if !first => {
                out.push(']');
                return Ok(after);
            }
            '[' if after.starts_with(':') => {
                let end = after.find(":]").ok_or_else(|| invalid("brackets [] not balanced"))?;
                push_members(out, &after[..end], options.alphabet);
                out.push_str(&rest[..end + 3]);
                &after[end + 2..]
            }
            '[' if after.starts_with('.') || after.starts_with('=') => {
                return Err(SqlError::not_supported(
                    "a collating element in a regular expression",
                    "Write the character itself.",
                ));
            }
            '[' | ']' | '&' | '~' => {
                out.push('\\');
                out.push(letter);
                after
            }
            '\\' => escape_sequence(out, after)?,
            letter => {
                out.push(letter);
                after
            }
        };
        first = false;
    }
}

fn is_in_class(character: char, class: &str) -> bool {
    let is_visible = !character.is_control() && !character.is_whitespace();
    match class {
        ":alpha" | ":alnum" | ":word" => character.is_alphabetic(),
        ":upper" => character.is_uppercase(),
        ":lower" => character.is_lowercase(),
        ":print" => !character.is_control(),
        ":graph" => is_visible,
        ":punct" => is_visible && !character.is_alphabetic(),
        _ => false,
    }
}

/// The ranges of code points that have the non-ASCII characters of `input`. Strings in one language
/// use the same ranges, so they share a compiled pattern.
pub(super) fn alphabet_of(input: &str) -> Alphabet {
    let mut alphabet = Alphabet::new();
    alphabet.extend(input.chars().map(u32::from).filter_map(|code| match code {
        ..0x80 => None,
        // Han characters and Hangul syllables.
        0x4e00..=0x9fff => Some((0x4e00, 0x9fff)),
        0xac00..=0xd7ff => Some((0xac00, 0xd7ff)),
        _ => Some((code & !0x7f, code | 0x7f)),
    }));
    alphabet
}

/// Appends the ranges of a named class that lie in the alphabet.
fn push_members(out: &mut String, class: &str, alphabet: &Alphabet) {
    let all = alphabet.iter().flat_map(|(first, last)| *first..=*last).filter_map(char::from_u32);
    let members: Vec<char> = all.filter(|it| is_in_class(*it, class)).collect();
    for run in members.chunk_by(|left, right| u32::from(*left) + 1 == u32::from(*right)) {
        out.extend([run[0], '-', run[run.len() - 1]]);
    }
}
