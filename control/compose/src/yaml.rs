//! YAML as a tree whose scalars are interpolated strings, with aliases and merge keys resolved.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

use crate::error::{Error, invalid};
use crate::interpolate::{Lookups, Variables, interpolate};
use crate::text::{entries, groups, is, items, string};

const MAX_DEPTH: usize = 32;
/// Bounds the expansion of aliases and variables.
const MAX_BYTES: usize = 4 << 20;
const NODE_BYTES: usize = 64;

struct Reader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    path: &'a str,
    line: usize,
    variables: &'a Variables,
    lookups: &'a mut Lookups,
    anchors: BTreeMap<usize, (Value, usize)>,
    bytes: usize,
}

/// A key that is tagged `!reset` or `!override` gets a sibling `!KEY`.
pub fn parse(
    path: &str,
    text: &str,
    variables: &Variables,
    lookups: &mut Lookups,
) -> Result<Value, Error> {
    let (parser, anchors) = (Parser::new_from_str(text), BTreeMap::new());
    let mut reader = Reader { parser, path, line: 1, variables, lookups, anchors, bytes: 0 };
    match (reader.node(0)?, reader.node(0)?) {
        (Some((document @ Value::Object(_), _)), None) => Ok(document),
        (None, _) => Ok(Map::new().into()),
        _ => Err(reader.error("expected one document that is a mapping")),
    }
}

/// A number as Compose prints it, which turns `022` into `18` and `1.10` into `1.1`.
fn number(text: &str) -> Option<String> {
    let digits = text.starts_with(|it: char| it.is_ascii_digit()).then(|| text.replace('_', ""))?;
    let [hex, octal, decimal, fraction] =
        groups(r"^(?:0x(\w+)|0o?([0-7]+)|(\d+)|(\d+\.\d*))$", &digits)?;
    let integer = [(hex, 16), (octal, 8), (decimal, 10)]
        .into_iter()
        .find_map(|it| u64::from_str_radix(it.0, it.1).ok());
    integer.map(|it| it.to_string()).or_else(|| Some(fraction.parse::<f64>().ok()?.to_string()))
}

impl Reader<'_> {
    fn error(&self, reason: &str) -> Error {
        invalid(&format!("{} line {}", self.path, self.line), reason)
    }

    /// The next value with its tag, or `None` at the end of a collection.
    fn node(&mut self, depth: usize) -> Result<Option<(Value, String)>, Error> {
        let (event, marker) = self.parser.next_token().map_err(|it| invalid(self.path, it))?;
        let before = self.bytes;
        (self.line, self.bytes) = (marker.line(), before + NODE_BYTES);
        if depth > MAX_DEPTH || before > MAX_BYTES {
            return Err(self.error("the document is too large or too deeply nested"));
        }
        let (value, anchor, tag) = match event {
            Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => return Ok(None),
            Event::Alias(id) => {
                let found = self.anchors.get(&id).cloned();
                let (value, bytes) = found.ok_or_else(|| self.error("an alias contains itself"))?;
                self.bytes += bytes;
                (value, 0, None)
            }
            Event::Scalar(text, style, anchor, tag) => {
                let value = match style {
                    TScalarStyle::Plain if is("^(|~|null)$", &text) => Value::Null,
                    TScalarStyle::Plain if is("^(true|false)$", &text) => {
                        text.to_lowercase().into()
                    }
                    TScalarStyle::Plain if let Some(number) = number(&text) => number.into(),
                    _ => interpolate(&text, self.variables, self.lookups)
                        .map_err(|it| self.error(&it.to_string()))?
                        .into(),
                };
                self.bytes += string(&value).len();
                (value, anchor, tag)
            }
            Event::SequenceStart(anchor, tag) => {
                let mut list = Vec::new();
                while let Some((item, _)) = self.node(depth + 1)? {
                    list.push(item);
                }
                (list.into(), anchor, tag)
            }
            Event::MappingStart(anchor, tag) => (self.mapping(depth + 1)?, anchor, tag),
            _ => return self.node(depth + 1),
        };
        if anchor != 0 {
            self.anchors.insert(anchor, (value.clone(), self.bytes - before));
        }
        Ok(Some((value, tag.map(|it| it.suffix).unwrap_or_default())))
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, Error> {
        let mut map = Map::new();
        while let Some((key, _)) = self.node(depth)? {
            let (key, (value, tag)) = (string(&key), self.node(depth)?.unwrap_or_default());
            if tag == "reset" || tag == "override" {
                map.insert(format!("!{key}"), Value::Null);
            }
            if tag != "reset" && map.insert(key.to_owned(), value).is_some() {
                return Err(self.error(&format!("the key {key} occurs twice")));
            }
        }
        for (key, value) in items(&map.remove("<<").unwrap_or_default()).iter().flat_map(entries) {
            map.entry(key).or_insert_with(|| value.clone());
        }
        Ok(map.into())
    }
}
