//! A parser for the Prometheus text format, as a node's `/metrics` page uses it.

use std::borrow::Cow;

#[derive(Clone, PartialEq, Debug)]
pub enum Line<'a> {
    /// The text is not unescaped.
    Help {
        name: &'a str,
        text: &'a str,
    },
    /// `kind` is `counter`, `gauge` or `histogram`.
    Type {
        name: &'a str,
        kind: &'a str,
    },
    Sample(Sample<'a>),
}

#[derive(Clone, PartialEq, Debug)]
pub struct Sample<'a> {
    pub name: &'a str,
    pub labels: Vec<(&'a str, Cow<'a, str>)>,
    pub value: f64,
}

impl Sample<'_> {
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(own, _)| *own == name).map(|(_, value)| value.as_ref())
    }
}

/// The lines of a page. Comments and malformed lines are skipped.
pub fn parse(page: &str) -> impl Iterator<Item = Line<'_>> {
    page.split('\n').filter_map(line)
}

fn line(text: &str) -> Option<Line<'_>> {
    if let Some(comment) = text.strip_prefix('#') {
        let (keyword, rest) = comment.trim_start().split_once(' ')?;
        let (name, rest) = rest.split_once(' ')?;
        return match keyword {
            "HELP" => Some(Line::Help { name, text: rest }),
            "TYPE" => Some(Line::Type { name, kind: rest }),
            _ => None,
        };
    }
    let (name, mut rest) = text.split_at(text.find(['{', ' ']).filter(|length| *length > 0)?);
    let mut labels = Vec::new();
    if let Some(list) = rest.strip_prefix('{') {
        rest = list;
        while !rest.starts_with('}') {
            let (label, quoted) = rest.split_once("=\"")?;
            let (value, after) = label_value(quoted)?;
            labels.push((label, value));
            rest = after.strip_prefix(',').unwrap_or(after);
        }
        rest = rest.strip_prefix('}')?;
    }
    let value = rest.split_ascii_whitespace().next()?.parse().ok()?;
    Some(Line::Sample(Sample { name, labels, value }))
}

/// The unescaped text before the closing quote, and the text after it.
fn label_value(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let (plain, rest) = text.split_at(text.find(['"', '\\'])?);
    if let Some(after) = rest.strip_prefix('"') {
        return Some((Cow::Borrowed(plain), after));
    }
    let (mut value, mut rest) = (plain.to_owned(), rest.chars());
    loop {
        match rest.next()? {
            '"' => return Some((Cow::Owned(value), rest.as_str())),
            '\\' => value.push(rest.next().map(|it| if it == 'n' { '\n' } else { it })?),
            other => value.push(other),
        }
    }
}
