//! Patterns, paths, and untyped values.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use regex::bytes::{Regex, RegexBuilder};
use serde_json::Value;

/// The groups of the first match, ignoring ASCII case. An unmatched group is empty.
pub fn groups<'t, const N: usize>(pattern: &'static str, text: &'t str) -> Option<[&'t str; N]> {
    thread_local!(static COMPILED: RefCell<BTreeMap<&'static str, Rc<Regex>>> = RefCell::default());
    let compile = || {
        let regex = RegexBuilder::new(pattern).unicode(false).case_insensitive(true).build();
        Rc::new(regex.expect("patterns are constants"))
    };
    let regex = COMPILED.with_borrow_mut(|all| all.entry(pattern).or_insert_with(compile).clone());
    let found = regex.captures(text.as_bytes())?;
    Some(std::array::from_fn(|at| {
        found.get(at + 1).and_then(|it| text.get(it.range())).unwrap_or("")
    }))
}

pub fn is(pattern: &'static str, text: &str) -> bool {
    groups::<0>(pattern, text).is_some()
}

/// Joins and normalizes paths. The repository's top directory is `""`.
pub fn join(directory: &str, path: &str) -> String {
    let directory = if path.starts_with('/') { "/" } else { directory };
    let mut names = Vec::new();
    for name in directory.split('/').chain(path.split('/')) {
        match name {
            "" | "." => {}
            ".." if names.last().is_some_and(|last| *last != "..") => _ = names.pop(),
            _ => names.push(name),
        }
    }
    format!("{}{}", if directory.starts_with('/') { "/" } else { "" }, names.join("/"))
}

/// The directory and the file name.
pub fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

pub fn is_within(path: &str, directory: &str) -> bool {
    std::path::Path::new(path).starts_with(directory)
}

/// The closest valid name of an app or worker; empty if `text` has no ASCII letter or digit.
pub fn to_name(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    name.truncate(63);
    name.trim_end_matches('-').to_owned()
}

pub fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The items of a list. Compose accepts a single item in place of most lists.
pub fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

pub fn strings(value: &Value) -> Vec<String> {
    items(value).iter().map(|it| string(it).to_owned()).collect()
}

pub fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
