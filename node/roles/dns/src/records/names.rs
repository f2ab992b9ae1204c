//! Domain names in zone file syntax.

use hickory_proto::rr::Name;
use hickory_proto::rr::domain::Label;

use super::error::RecordError;
use super::lexer::unescape;
use crate::name;

/// Route 53 writes escapes in octal, and exports a wildcard like this. In decimal it would be
/// the digit 4, which no program escapes.
const ROUTE_53_WILDCARD: &str = "\\052";

/// Parses a name into lower case. `@` and names without a final dot are relative to `origin`.
pub(super) fn parse(text: &str, origin: Option<&Name>) -> Result<Name, RecordError> {
    let origin = || origin.ok_or_else(|| RecordError::NoOrigin(text.chars().take(80).collect()));
    match text {
        "@" => return origin().cloned(),
        "." => return Ok(Name::root()),
        _ => {}
    }
    let invalid = || RecordError::invalid(text, "a valid domain name");
    let mut parts = split(text);
    let is_absolute = parts.len() > 1 && parts.pop_if(|last| last.is_empty()).is_some();
    let mut name = Name::root();
    for part in parts {
        let label = match part {
            ROUTE_53_WILDCARD => Ok(Label::wildcard()),
            _ if part.is_ascii() => Label::from_raw_bytes(&unescape(part)?),
            _ => Label::from_utf8(part),
        };
        name = label.and_then(|label| name.append_label(label)).map_err(|_| invalid())?;
    }
    if !is_absolute {
        name = name.append_domain(origin()?).map_err(|_| invalid())?;
    }
    Ok(name.to_lowercase())
}

/// Parses a name that is absolute with or without a final dot.
pub(super) fn absolute(text: &str) -> Result<Name, RecordError> {
    parse(text, Some(&Name::root()))
}

/// Parses the apex of a zone.
pub(super) fn domain(text: &str) -> Result<Name, RecordError> {
    check_apex(absolute(text)?)
}

/// Refuses an apex that the name server cannot load, because that would stop all zone updates.
pub(super) fn check_apex(apex: Name) -> Result<Name, RecordError> {
    let text = plain(&apex);
    match !apex.is_root() && name::from_text(&format!("hostmaster.{text}")).is_ok() {
        true => Ok(apex),
        false => Err(RecordError::invalid(&full(&apex), "a domain that Rung can serve")),
    }
}

/// Splits at the dots that are not escaped.
fn split(text: &str) -> Vec<&str> {
    let mut escaped = false;
    let is_separator = move |character: char| {
        let separates = character == '.' && !escaped;
        escaped = character == '\\' && !escaped;
        separates
    };
    text.split(is_separator).collect()
}

/// The name in ASCII, without a final dot.
pub(super) fn plain(name: &Name) -> String {
    let escape = |byte: &u8| match byte {
        b'-' | b'_' | b'*' => char::from(*byte).to_string(),
        _ if byte.is_ascii_alphanumeric() => char::from(byte.to_ascii_lowercase()).to_string(),
        _ => format!("\\{byte:03}"),
    };
    let labels: Vec<String> = name.iter().map(|label| label.iter().map(escape).collect()).collect();
    labels.join(".")
}

/// The name in ASCII, with a final dot.
pub(super) fn full(name: &Name) -> String {
    format!("{}.", plain(name))
}
