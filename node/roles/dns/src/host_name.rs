//! Domain names as strings in lower case, without a final dot.

/// Whether `name` is `ancestor` or below it.
pub(crate) fn is_within(name: &str, ancestor: &str) -> bool {
    relative(name, ancestor).is_some()
}

/// `name` relative to `apex`, with `@` for the apex itself.
pub(crate) fn relative<'a>(name: &'a str, apex: &str) -> Option<&'a str> {
    match name.strip_suffix(apex)? {
        "" => Some("@"),
        rest => rest.strip_suffix('.'),
    }
}

/// The inverse of [`relative`].
pub fn absolute(name: &str, apex: &str) -> String {
    if name == "@" { apex.to_owned() } else { format!("{name}.{apex}") }
}

/// `name`, its parent, and so on up to the top-level domain.
pub(crate) fn ancestors(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| name.split_once('.').map(|(_, parent)| parent))
}

/// Whether `pattern` is `name`, or a wildcard above it.
pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    let is_below = |parent| name != parent && is_within(name, parent);
    pattern == name || pattern.strip_prefix("*.").is_some_and(is_below)
}
