//! PEM, read regardless of indentation and line breaks.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};

const DASHES: &str = "-----";
const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";

pub(crate) struct Section<'a> {
    pub label: &'a str,
    /// The one-based line of `BEGIN`.
    pub line: usize,
    /// `None` if the matching `END` is missing.
    pub body: Option<&'a str>,
}

pub(crate) fn sections(text: &str) -> impl Iterator<Item = Section<'_>> {
    let mut parts = text.split(BEGIN);
    let mut next_line = 1 + parts.next().unwrap_or_default().matches('\n').count();
    parts.map(move |part| {
        let line = next_line;
        next_line += part.matches('\n').count();
        let (label, rest) = part.split_once(DASHES).unwrap_or((part, ""));
        let ended = rest.split_once(END).filter(|(_, after)| after.starts_with(label));
        Section { label, line, body: ended.map(|(body, _)| body) }
    })
}

/// Decodes base64 with any white space, including the escaped line breaks of JSON strings.
pub(crate) fn decode(body: &str) -> Option<Vec<u8>> {
    let mut body = body.replace("\\r", "").replace("\\n", "");
    body.retain(|letter| letter.is_ascii_graphic());
    BASE64_STANDARD_NO_PAD.decode(body.trim_end_matches('=')).ok()
}

pub(crate) fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("{BEGIN}{label}{DASHES}\n{lines}{END}{label}{DASHES}\n")
}
