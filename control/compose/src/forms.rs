//! Expands the short forms of a service's keys, so that files can be merged.

use serde_json::{Value, json};

use crate::text::{entries, groups, is, items, join, string};

/// The long form of a key of a service, or `None` if it is malformed.
pub fn normalize(key: &str, value: &Value, directory: &str) -> Option<Value> {
    let list = items(value).iter();
    Some(match (key, value) {
        (
            "environment" | "labels" | "args" | "depends_on" | "networks" | "sysctls",
            Value::Array(_),
        ) => {
            let pair = |it: &str| match it.split_once('=') {
                Some((name, value)) => (name.to_owned(), Value::from(value)),
                None => (it.to_owned(), Value::Null),
            };
            list.map(|it| it.as_str().map(pair)).collect::<Option<Value>>()?
        }
        ("environment" | "depends_on", Value::String(_)) | ("build", Value::Array(_)) => {
            return None;
        }
        ("command" | "entrypoint", Value::String(line)) => words(line)?.into(),
        ("test", Value::String(line)) => json!(["CMD-SHELL", line]),
        ("context", Value::String(path)) if !path.contains(':') => {
            Some(join(directory, path)).filter(|it| !it.is_empty()).unwrap_or(".".into()).into()
        }
        ("build", Value::String(_)) => {
            json!({ "context": normalize("context", value, directory)? })
        }
        ("build" | "healthcheck", Value::Object(keys)) => {
            let keys = keys.iter().map(|(key, it)| Some((key, normalize(key, it, directory)?)));
            keys.collect::<Option<Value>>()?
        }
        ("env_file", _) => {
            let mut files = Vec::from_iter(list.map(|it| long_form(it, "path")));
            files
                .iter_mut()
                .for_each(|it| it["path"] = join(directory, string(&it["path"])).into());
            files.into()
        }
        ("secrets" | "configs", _) => list.map(|it| long_form(it, "source")).collect(),
        ("ulimits", _) => entries(value).map(|(name, it)| (name, long_form(it, "soft"))).collect(),
        ("extra_hosts" | "ssh", Value::Object(_)) => {
            entries(value).map(|(name, it)| format!("{name}={}", string(it))).collect()
        }
        ("tmpfs", _) => list.cloned().collect(),
        ("ports", _) => list.map(port).collect::<Option<Value>>()?,
        ("volumes", _) => list.map(|it| mount(it, directory)).collect::<Option<Value>>()?,
        _ => value.clone(),
    })
}

fn long_form(value: &Value, key: &str) -> Value {
    if value.is_object() { value.clone() } else { json!({ key: value }) }
}

/// Splits a command as Compose does. Unlike a shell, it has no comments, removes a backslash also in
/// double quotes, and stops at the first operator.
fn words(line: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote, mut characters) =
        (Vec::new(), None::<String>, None, line.chars());
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None | Some('"'), '\\') => word.get_or_insert_default().push(characters.next()?),
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, '\'' | '"') => (quote, word) = (Some(character), Some(word.unwrap_or_default())),
            (None, ';' | '&' | '|' | '<' | '>') => {
                word.take_if(|it| character == '>' && is(r"^\d", it));
                break;
            }
            _ if quote == Some(character) => quote = None,
            _ => word.get_or_insert_default().push(character),
        }
    }
    quote.is_none().then(|| words.into_iter().chain(word).collect())
}

fn port(value: &Value) -> Option<Value> {
    let Value::String(text) = value else { return Some(value.clone()) };
    let [ip, published, target, protocol] =
        groups(r"^(?:(?:\[?(.*?)\]?:)?([\d-]*):)?([\d-]+)(?:/(\w+))?$", text)?;
    Some(json!({ "host_ip": ip, "published": published, "target": target, "protocol": protocol }))
}

fn mount(value: &Value, directory: &str) -> Option<(String, Value)> {
    let short = |source: &str, target: &str, mode: &str| {
        let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
        json!({ "type": kind, "source": source, "target": target, "read_only": is(r"\bro\b", mode).to_string(),
            "volume": { "nocopy": is("nocopy", mode).to_string() } })
    };
    let mut long = match string(value).split(':').collect::<Vec<_>>()[..] {
        [""] if value.is_object() => value.clone(),
        ["", ..] => return None,
        [target] => short("", target, ""),
        [source, target] => short(source, target, ""),
        [source, target, mode] => short(source, target, mode),
        _ => return None,
    };
    if long["type"] == "bind" && !string(&long["source"]).starts_with('~') {
        long["source"] = join(directory, string(&long["source"])).into();
    }
    Some((join("/", long["target"].as_str()?), long))
}
