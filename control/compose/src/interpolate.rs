//! `${NAME:-default}`, and Compose's dialect of `.env` files, which expands it too.

use std::collections::BTreeMap;

use crate::text::{groups, reference};
use crate::{Error, invalid};

const MAX_VALUE_BYTES: usize = 64 * 1024;
const MAX_VARIABLES: usize = 1024;
const MAX_DEPTH: usize = 16;
const MALFORMED: &str = "a ${...} is malformed or too long; write $$ for a dollar sign";

pub type Variables = BTreeMap<String, String>;

/// An unset variable without a default becomes a [`reference`].
pub fn interpolate(mut text: &str, variables: &Variables) -> Result<String, &'static str> {
    expand(&mut text, variables, 0).ok_or(MALFORMED)
}

/// Consumes all of `rest`, or within braces up to the closing one.
fn expand(rest: &mut &str, variables: &Variables, depth: usize) -> Option<String> {
    let (mut out, mut braces) = (String::new(), 0);
    while let Some(first) = rest.chars().next() {
        *rest = &rest[first.len_utf8()..];
        braces += i32::from(first == '{') - i32::from(first == '}');
        if depth > MAX_DEPTH || out.len() > MAX_VALUE_BYTES {
            return None;
        } else if depth > 0 && braces < 0 {
            return Some(out);
        } else if first != '$' {
            out.push(first);
        } else if let Some([name]) = groups(r"^([a-z_]\w*)", rest) {
            out += &variables.get(name).cloned().unwrap_or_else(|| reference(name));
            *rest = &rest[name.len()..];
        } else if rest.starts_with('{') {
            let [name, operator] = groups(r"^\{([a-z_]\w*)(?:\}|(:?[-+?]))", rest)?;
            *rest = &rest[1 + name.len() + operator.len()..];
            let word = expand(rest, variables, depth + 1)?;
            let value = variables.get(name).filter(|it| !(operator.len() == 2 && it.is_empty()));
            match (operator.chars().last(), value) {
                (Some('+'), Some(_)) | (Some('-'), None) => out += &word,
                (Some('+'), None) => {}
                (_, Some(value)) => out += value,
                (_, None) => out += &reference(name),
            }
        } else {
            out.push('$');
            *rest = rest.strip_prefix('$').unwrap_or(rest);
        }
    }
    (depth == 0).then_some(out)
}

/// Parses a file of variables. `outer` takes precedence in expansions. A variable for which `hide`
/// holds becomes a reference to itself.
pub fn env_file(
    path: &str,
    text: &str,
    outer: &Variables,
    hide: fn(&str, &str) -> bool,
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
        let value = single.replace(r"\'", "'") + &interpolate(&written, &known).map_err(error)?;
        if let Some(value) = if equals.is_empty() { outer.get(name).cloned() } else { Some(value) }
        {
            let value = if hide(name, &value) { reference(name) } else { value };
            known.insert(name.to_owned(), outer.get(name).unwrap_or(&value).clone());
            own.insert(name.to_owned(), value);
        }
        rest = rest[whole.len()..].trim_start();
    }
    Ok(own)
}
