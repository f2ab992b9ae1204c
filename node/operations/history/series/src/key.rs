//! The key of a series: its name, then the names and values of its labels, separated by NUL.

const SEPARATOR: char = '\0';

pub fn new<'a>(name: &str, labels: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut key = name.to_owned();
    for part in labels.into_iter().flat_map(|(name, value)| [name, value]) {
        key.push(SEPARATOR);
        key.extend(part.chars().map(|it| if it == SEPARATOR { '\u{fffd}' } else { it }));
    }
    key
}

pub fn name(key: &str) -> &str {
    key.split_once(SEPARATOR).map_or(key, |(name, _)| name)
}

pub fn labels(key: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut parts = key.split(SEPARATOR).skip(1);
    std::iter::from_fn(move || Some((parts.next()?, parts.next()?)))
}

pub fn label<'a>(key: &'a str, name: &str) -> Option<&'a str> {
    labels(key).find(|(own, _)| *own == name).map(|(_, value)| value)
}
