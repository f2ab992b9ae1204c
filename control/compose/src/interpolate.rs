//! `${NAME:-default}`, and Compose's dialect of `.env` files, which expands it too.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Error, invalid};
use crate::text::groups;

const MAX_VALUE_BYTES: usize = 64 * 1024;
const MAX_VARIABLES: usize = 1024;
const MAX_DEPTH: usize = 16;

pub type Variables = BTreeMap<String, String>;

/// The variables that were read.
#[derive(Default)]
pub struct Lookups {
    /// Those that were replaced by nothing.
    pub unset: BTreeSet<String>,
    /// Whether each had a value. One that is set to an empty string is not listed.
    pub supplied: BTreeMap<String, bool>,
}

impl Lookups {
    pub fn record(&mut self, name: &str, value: Option<&String>) {
        if value.is_none_or(|it| !it.is_empty()) {
            *self.supplied.entry(name.to_owned()).or_insert(true) &= value.is_some();
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("a ${{...}} is malformed or too long; write $$ for a dollar sign")]
    Malformed,
    #[error("the variable {0} is required, so set it in .env: {1}")]
    Required(String, String),
}

pub fn interpolate(
    mut text: &str,
    variables: &Variables,
    lookups: &mut Lookups,
) -> Result<String, Problem> {
    expand(&mut text, variables, Some(lookups), 0)
}

/// Consumes all of `rest`, or within braces up to the closing one. `lookups` is absent if the result
/// is not used.
fn expand(
    rest: &mut &str,
    variables: &Variables,
    mut lookups: Option<&mut Lookups>,
    depth: usize,
) -> Result<String, Problem> {
    let (mut out, mut braces) = (String::new(), 0);
    while let Some(first) = rest.chars().next() {
        *rest = &rest[first.len_utf8()..];
        braces += i32::from(first == '{') - i32::from(first == '}');
        if depth > MAX_DEPTH || out.len() > MAX_VALUE_BYTES {
            return Err(Problem::Malformed);
        } else if depth > 0 && braces < 0 {
            return Ok(out);
        } else if first != '$' {
            out.push(first);
        } else if let Some([whole, bare, braced]) = groups(r"^(([a-z_]\w*)|\{([a-z_]\w*)\})", rest)
        {
            let name = bare.max(braced);
            lookups.iter_mut().for_each(|it| it.record(name, variables.get(name)));
            match (variables.get(name), &mut lookups) {
                (Some(value), _) => out += value,
                (None, lookups) => {
                    lookups.iter_mut().for_each(|it| it.unset.extend([name.to_owned()]))
                }
            }
            *rest = &rest[whole.len()..];
        } else if rest.starts_with('{') {
            let [name, colon, operator] =
                groups(r"^\{([a-z_]\w*)(:?)([-+?])", rest).ok_or(Problem::Malformed)?;
            *rest = &rest[2 + name.len() + colon.len()..];
            lookups.iter_mut().for_each(|it| it.record(name, variables.get(name)));
            let value = variables.get(name).filter(|it| colon.is_empty() || !it.is_empty());
            let is_used = (operator == "+") == value.is_some();
            let word =
                expand(rest, variables, lookups.as_deref_mut().filter(|_| is_used), depth + 1)?;
            if operator == "?" && is_used && lookups.is_some() {
                return Err(Problem::Required(name.to_owned(), word));
            }
            out += if is_used { &word } else { value.map_or("", String::as_str) };
        } else {
            out.push('$');
            *rest = rest.strip_prefix('$').unwrap_or(rest);
        }
    }
    (depth == 0).then_some(out).ok_or(Problem::Malformed)
}

/// Parses a file of variables. `outer` takes precedence in expansions.
pub fn env_file(
    path: &str,
    text: &str,
    outer: &Variables,
    lookups: &mut Lookups,
) -> Result<Variables, Error> {
    let entry = r#"^(#.*|(?:export +)?([\w.-]+)[ \t]*(?:([=:])[ \t]*(?:'((?:\\'|[^'])*)'.*|"((?s:\\.|[^"\\])*)".*|([^'"\s].*))?)?)(?:\n|$)"#;
    let (mut own, mut known, mut rest) = (Variables::new(), outer.clone(), text.trim_start());
    while !rest.is_empty() {
        let error = |reason: &str| {
            let line = text[..text.len() - rest.len()].matches('\n').count() + 1;
            invalid(&format!("{path} line {line}"), reason)
        };
        let found = groups(entry, rest).filter(|_| own.len() < MAX_VARIABLES);
        let [whole, name, equals, single, double, plain] =
            found.ok_or_else(|| error("expected NAME=VALUE, at most 1024 times"))?;
        let escapes = [(r"\n", "\n"), (r"\r", "\r"), (r"\t", "\t"), ("\\\"", "\""), (r"\$", "$$")];
        let unescape = |it: &str| escapes.iter().fold(it.to_owned(), |it, e| it.replace(e.0, e.1));
        let written = double.split(r"\\").map(unescape).collect::<Vec<_>>().join("\\")
            + plain.split(" #").next().unwrap_or_default().trim_end();
        let value = single.replace(r"\'", "'")
            + &interpolate(&written, &known, lookups).map_err(|it| error(&it.to_string()))?;
        if let Some(value) = if equals.is_empty() { outer.get(name).cloned() } else { Some(value) }
        {
            known.insert(name.to_owned(), outer.get(name).unwrap_or(&value).clone());
            own.insert(name.to_owned(), value);
        }
        rest = rest[whole.len()..].trim_start();
    }
    Ok(own)
}
