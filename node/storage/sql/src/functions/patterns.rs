//! LIKE, SIMILAR TO and POSIX regular expressions.
//!
//! Regular expressions are translated into those of the library, which never takes
//! exponential time. It has neither back references nor looking around; those are
//! refused.

mod automaton;
mod compile;
mod search;
mod tree;

use std::cell::RefCell;
use std::num::NonZeroUsize;
use std::rc::Rc;

use lru::LruCache;
use rusqlite::types::Value;

use super::call::{Call, Function, Manner::Pure, Manner::Strict, Outcome, boolean, int, text};
use super::text::{bounded, text_or_null};
use crate::signature::Lines;
use crate::values::array::ArrayValue;
use crate::{SqlError, SqlState};
use compile::{Alphabet, alphabet_of, compile};
use search::{Captures, Pattern};

pub(crate) const OPERATORS: Lines = &[
    ("~~(text, text) -> bool", "rung_like({0}, {1})"),
    ("!~~(text, text) -> bool", "(NOT rung_like({0}, {1}))"),
    ("~~*(text, text) -> bool", "rung_ilike({0}, {1})"),
    ("!~~*(text, text) -> bool", "(NOT rung_ilike({0}, {1}))"),
    ("~(text, text) -> bool", "rung_regexp({0}, {1}, '')"),
    ("!~(text, text) -> bool", "(NOT rung_regexp({0}, {1}, ''))"),
    ("~*(text, text) -> bool", "rung_regexp({0}, {1}, 'i')"),
    ("!~*(text, text) -> bool", "(NOT rung_regexp({0}, {1}, 'i'))"),
];

pub(crate) const FUNCTIONS: Lines = &[
    ("like(text, text) -> bool", "rung_like({0}, {1})"),
    ("notlike(text, text) -> bool", "(NOT rung_like({0}, {1}))"),
    ("like_escape(text, text) -> text", "rung_like_escape({0}, {1})"),
    ("similar_to_escape(text) -> text", "rung_similar({0}, '\\')"),
    ("similar_to_escape(text, text) -> text", "rung_similar({0}, {1})"),
    ("regexp_like(text, text) -> bool", "rung_regexp({0}, {1}, '')"),
    ("regexp_like(text, text, text) -> bool", "rung_regexp({0}, {1}, {2})"),
    ("regexp_match(text, text) -> _text", "rung_regexp_match({0}, {1}, '')"),
    ("regexp_match(text, text, text) -> _text", "rung_regexp_match({0}, {1}, {2})"),
    ("substring(text, text) -> text", "rung_regexp_part({0}, {1})"),
    ("regexp_replace(text, text, text) -> text", "rung_regexp_replace({0}, {1}, {2}, '', 1, 1)"),
    (
        "regexp_replace(text, text, text, text) -> text",
        "rung_regexp_replace({0}, {1}, {2}, {3}, 1, NULL)",
    ),
    (
        "regexp_replace(text, text, text, int4) -> text",
        "rung_regexp_replace({0}, {1}, {2}, '', {3}, 1)",
    ),
    (
        "regexp_replace(text, text, text, int4, int4) -> text",
        "rung_regexp_replace({0}, {1}, {2}, '', {3}, {4})",
    ),
    (
        "regexp_replace(text, text, text, int4, int4, text) -> text",
        "rung_regexp_replace({0}, {1}, {2}, {5}, {3}, {4})",
    ),
    ("regexp_split_to_array(text, text) -> _text", "rung_regexp_split({0}, {1}, '')"),
    ("regexp_split_to_array(text, text, text) -> _text", "rung_regexp_split({0}, {1}, {2})"),
    ("regexp_count(text, text) -> int4", "rung_regexp_count({0}, {1}, 1, '')"),
    ("regexp_count(text, text, int4) -> int4", "rung_regexp_count({0}, {1}, {2}, '')"),
    ("regexp_count(text, text, int4, text) -> int4", "rung_regexp_count({0}, {1}, {2}, {3})"),
    ("regexp_substr(text, text) -> text", "rung_regexp_substr({0}, {1}, 1, 1, '', 0)"),
    ("regexp_substr(text, text, int4) -> text", "rung_regexp_substr({0}, {1}, {2}, 1, '', 0)"),
    (
        "regexp_substr(text, text, int4, int4) -> text",
        "rung_regexp_substr({0}, {1}, {2}, {3}, '', 0)",
    ),
    (
        "regexp_substr(text, text, int4, int4, text) -> text",
        "rung_regexp_substr({0}, {1}, {2}, {3}, {4}, 0)",
    ),
    (
        "regexp_substr(text, text, int4, int4, text, int4) -> text",
        "rung_regexp_substr({0}, {1}, {2}, {3}, {4}, {5})",
    ),
];

pub(crate) const CALLS: &[Function] = &[
    ("rung_like", 2, Strict, |c| boolean(like(c.text(0)?, c.text(1)?)?)),
    ("rung_ilike", 2, Strict, |c| {
        boolean(like(&c.text(0)?.to_lowercase(), &c.text(1)?.to_lowercase())?)
    }),
    ("rung_like_escape", 2, Strict, |c| text(like_escape(c.text(0)?, c.text(1)?)?)),
    ("rung_similar", 2, Strict, |c| text(similar(c.text(0)?, c.text(1)?)?)),
    ("rung_regexp", 3, Strict, |c| {
        let whole = c.text(0)?;
        boolean(compiled(whole, c.text(1)?, c.text(2)?, "regexp_like")?.regex.is_match(whole))
    }),
    ("rung_regexp_match", 3, Strict, |c| {
        let found = first_match(c.text(0)?, c.text(1)?, c.text(2)?, "regexp_match")?;
        text_or_null(found.map(|captures| group_array(&captures).to_stored()))
    }),
    ("rung_regexp_part", 2, Strict, |c| {
        let found = first_match(c.text(0)?, c.text(1)?, "", "substring")?;
        text_or_null(found.and_then(|captures| groups(&captures)[0].map(str::to_owned)))
    }),
    ("rung_regexp_replace", 6, Pure, replace),
    ("rung_regexp_split", 3, Strict, |c| {
        let parts = split(c.text(0)?, c.text(1)?, c.text(2)?, "regexp_split_to_array")?;
        let items = parts.into_iter().map(Value::Text).collect();
        text(ArrayValue::of(items).to_stored())
    }),
    ("rung_regexp_count", 4, Strict, count),
    ("rung_regexp_substr", 6, Strict, substr),
];

/// Whether a pattern with `%`, `_` and `\` matches the whole text.
///
/// # Errors
/// 22025 for a pattern that ends with an escape.
pub(super) fn like(text: &str, pattern: &str) -> Result<bool, SqlError> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let (mut t, mut p) = (0, 0);
    // Where to go on with one character more for the last `%`.
    let mut back: Option<(usize, usize)> = None;
    let next_character = |mut t: usize| {
        t += 1;
        while text.get(t).is_some_and(|byte| byte & 0xC0 == 0x80) {
            t += 1;
        }
        t
    };
    loop {
        match pattern.get(p) {
            Some(b'%') => {
                p += 1;
                back = Some((p, t));
                continue;
            }
            Some(b'_') if t < text.len() => {
                (t, p) = (next_character(t), p + 1);
                continue;
            }
            Some(b'\\') if t < text.len() => {
                let Some(escaped) = pattern.get(p + 1) else {
                    return Err(SqlError::new(
                        SqlState::INVALID_ESCAPE_SEQUENCE,
                        "LIKE pattern must not end with escape character",
                    ));
                };
                if text.get(t) == Some(escaped) {
                    (t, p) = (t + 1, p + 2);
                    continue;
                }
            }
            Some(letter) if text.get(t) == Some(letter) && *letter != b'_' => {
                (t, p) = (t + 1, p + 1);
                continue;
            }
            None if t == text.len() => return Ok(true),
            _ => {}
        }
        match back {
            Some((after, from)) if from < text.len() => {
                let from = next_character(from);
                back = Some((after, from));
                (t, p) = (from, after);
            }
            _ => return Ok(false),
        }
    }
}

fn escape_character(escape: &str) -> Result<Option<char>, SqlError> {
    let mut letters = escape.chars();
    match (letters.next(), letters.next()) {
        (first, None) => Ok(first),
        _ => Err(SqlError::new(SqlState::INVALID_ESCAPE_SEQUENCE, "invalid escape string")
            .hint("Escape string must be empty or one character.")),
    }
}

/// A pattern with another escape character as one with a backslash.
fn like_escape(pattern: &str, escape: &str) -> Result<String, SqlError> {
    let escape = escape_character(escape)?;
    let mut out = String::with_capacity(pattern.len());
    let mut after_escape = false;
    for letter in pattern.chars() {
        if Some(letter) == escape && !after_escape {
            out.push('\\');
            after_escape = true;
        } else if letter == '\\' {
            out.push('\\');
            if !after_escape {
                out.push('\\');
            }
            after_escape = false;
        } else {
            out.push(letter);
            after_escape = false;
        }
    }
    Ok(out)
}

/// A pattern of SIMILAR TO as a regular expression.
fn similar(pattern: &str, escape: &str) -> Result<String, SqlError> {
    let escape = escape_character(escape)?;
    let mut out = String::from("^(?:");
    let mut after_escape = false;
    // Classes such as `[:alpha:]` nest inside a bracket expression.
    let (mut depth, mut first_member) = (0, 0);
    for letter in pattern.chars() {
        if after_escape {
            out.push('\\');
            out.push(letter);
            after_escape = false;
        } else if Some(letter) == escape {
            after_escape = true;
        } else if depth > 0 {
            if letter == '\\' {
                out.push('\\');
            }
            match letter {
                ':' if out.ends_with('[') && out.len() > first_member => depth += 1,
                ']' if !matches!(&out[first_member..], "" | "^") => depth -= 1,
                _ => {}
            }
            out.push(letter);
        } else {
            match letter {
                '[' => {
                    out.push('[');
                    (depth, first_member) = (1, out.len());
                }
                '%' => out.push_str(".*"),
                '_' => out.push('.'),
                '(' => out.push_str("(?:"),
                '\\' | '.' | '^' | '$' => {
                    out.push('\\');
                    out.push(letter);
                }
                letter => out.push(letter),
            }
        }
    }
    out.push_str(")$");
    Ok(out)
}

/// Expressions kept compiled, of one thread.
const KEPT: NonZeroUsize = NonZeroUsize::new(64).unwrap();
/// The size limit of one automaton.
const MAX_COMPILED_BYTES: usize = 2 << 20;

/// A pattern, its flags, and the characters that its named classes cover.
type CacheKey = (String, String, Alphabet);

thread_local! {
    static COMPILED: RefCell<LruCache<CacheKey, Rc<Pattern>>> =
        RefCell::new(LruCache::new(KEPT));
}

fn compiled(
    input: &str,
    pattern: &str,
    flags: &str,
    function: &str,
) -> Result<Rc<Pattern>, SqlError> {
    let alphabet = if pattern.contains("[:") { alphabet_of(input) } else { Alphabet::new() };
    let key = (pattern.to_owned(), flags.to_owned(), alphabet);
    let known = COMPILED.with_borrow_mut(|cache| cache.get(&key).cloned());
    let compiled = match known {
        Some(known) => known,
        None => {
            let compiled = Rc::new(compile(pattern, flags, &key.2)?);
            COMPILED.with_borrow_mut(|cache| cache.put(key, compiled.clone()));
            compiled
        }
    };
    let takes_global = matches!(function, "regexp_replace" | "regexp_matches");
    if compiled.global && !takes_global {
        return Err(SqlError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("{function}() does not support the \"global\" option"),
        ));
    }
    Ok(compiled)
}

fn invalid(message: impl std::fmt::Display) -> SqlError {
    SqlError::new(
        SqlState::INVALID_REGULAR_EXPRESSION,
        format!("invalid regular expression: {message}"),
    )
}

fn first_match<'t>(
    whole: &'t str,
    pattern: &str,
    flags: &str,
    function: &str,
) -> Result<Option<Captures<'t>>, SqlError> {
    let found = compiled(whole, pattern, flags, function)?;
    let mut search = found.search(whole, 0)?;
    search.next_match()?.map(|range| search.captures(range)).transpose()
}

/// The groups, or the whole match if the pattern has none.
fn groups<'c, 't>(captures: &'c [Option<&'t str>]) -> &'c [Option<&'t str>] {
    &captures[usize::from(captures.len() > 1)..]
}

fn group_array(captures: &[Option<&str>]) -> ArrayValue {
    ArrayValue::of(groups(captures).iter().map(|it| it.map(str::to_owned).into()).collect())
}

/// The rows of `regexp_matches`.
pub(super) fn matches(
    whole: &str,
    pattern: &str,
    flags: &str,
) -> Result<Vec<ArrayValue>, SqlError> {
    let found = compiled(whole, pattern, flags, "regexp_matches")?;
    let (mut search, mut rows) = (found.search(whole, 0)?, Vec::new());
    while (found.global || rows.is_empty())
        && let Some(range) = search.next_match()?
    {
        rows.push(group_array(&search.captures(range)?));
    }
    Ok(rows)
}

/// Between the matches; an empty match at the end or right after another does not split.
pub(super) fn split(
    whole: &str,
    pattern: &str,
    flags: &str,
    function: &str,
) -> Result<Vec<String>, SqlError> {
    let found = compiled(whole, pattern, flags, function)?;
    let mut search = found.search(whole, 0)?;
    let mut parts = Vec::new();
    let mut start = 0;
    while let Some(part) = search.next_match()? {
        let empty = part.is_empty();
        if empty && (part.start >= whole.len() || part.start == start) {
            continue;
        }
        parts.push(whole[start..part.start].to_owned());
        start = part.end;
    }
    parts.push(whole[start..].to_owned());
    Ok(parts)
}

fn positive(value: i64, name: &str) -> Result<i64, SqlError> {
    if value > 0 {
        return Ok(value);
    }
    Err(SqlError::new(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("invalid value for parameter \"{name}\": {value}"),
    ))
}

/// The arguments are text, pattern, replacement, flags, start, and which match: 0 for
/// all, NULL if flags decide.
fn replace(call: &Call<'_>) -> Outcome {
    if (0..5).any(|index| call.is_null(index)) {
        return Ok(Value::Null);
    }
    let (whole, new) = (call.text(0)?, call.text(2)?);
    let found = compiled(whole, call.text(1)?, call.text(3)?, "regexp_replace")?;
    let mut search = found.search(whole, positive(call.int(4)?, "start")? as usize - 1)?;
    let which = match call.is_null(5) {
        true if found.global => 0,
        true => 1,
        false => call.int(5)?,
    };
    if which < 0 {
        positive(which, "n")?;
    }
    let (mut out, mut copied) = (String::new(), 0);
    while let Some(range) = search.nth_match((which as usize).saturating_sub(1))? {
        out.push_str(&whole[copied..range.start]);
        copied = range.end;
        match new.contains('\\') {
            true => insert(&mut out, new, &search.captures(range)?),
            false => out.push_str(new),
        }
        bounded(out.len())?;
        if which != 0 {
            break;
        }
    }
    out.push_str(&whole[copied..]);
    text(out)
}

/// The replacement, in which `\1` is a part and `\&` the whole.
fn insert(out: &mut String, new: &str, captures: &[Option<&str>]) {
    let mut letters = new.chars();
    while let Some(letter) = letters.next() {
        if letter != '\\' {
            out.push(letter);
            continue;
        }
        match letters.next() {
            Some(digit @ '1'..='9') => {
                let index = digit as usize - '0' as usize;
                out.push_str(captures.get(index).copied().flatten().unwrap_or_default());
            }
            Some('&') => out.push_str(captures[0].unwrap_or_default()),
            Some('\\') => out.push('\\'),
            Some(other) => {
                out.push('\\');
                out.push(other);
            }
            None => out.push('\\'),
        }
    }
}

fn substr(call: &Call<'_>) -> Outcome {
    let whole = call.text(0)?;
    let found = compiled(whole, call.text(1)?, call.text(4)?, "regexp_substr")?;
    let start = positive(call.int(2)?, "start")?;
    let which = positive(call.int(3)?, "n")?;
    let group = call.int(5)?;
    if group < 0 {
        positive(group, "subexpr")?;
    }
    let mut search = found.search(whole, start as usize - 1)?;
    let Some(range) = search.nth_match(which as usize - 1)? else { return Ok(Value::Null) };
    let part = match group as usize {
        0 => Some(&whole[range]),
        group => groups(&search.captures(range)?).get(group - 1).copied().flatten(),
    };
    text_or_null(part.map(str::to_owned))
}

fn count(call: &Call<'_>) -> Outcome {
    let whole = call.text(0)?;
    let found = compiled(whole, call.text(1)?, call.text(3)?, "regexp_count")?;
    let mut search = found.search(whole, positive(call.int(2)?, "start")? as usize - 1)?;
    let mut count = 0i64;
    while search.next_match()?.is_some() {
        count += 1;
    }
    int(count)
}
