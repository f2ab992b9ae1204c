//! Formatting for summaries and notifications.

use std::fmt::Write;

use jiff::Timestamp;
use ring::digest::{SHA256, digest};

const MAX_LINE_CHARS: usize = 400;

/// Makes text from outside safe for one line of a header, a log or a terminal.
pub(crate) fn one_line(text: &str) -> String {
    text.chars().map(|it| if it.is_control() { ' ' } else { it }).take(MAX_LINE_CHARS).collect()
}

/// A duration in the largest unit of which it has at least two.
pub(crate) fn span(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// RFC 3339 in UTC, rounded down to a second.
pub(crate) fn time(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1000).ok();
    seconds.and_then(|it| Timestamp::from_second(it).ok()).unwrap_or(Timestamp::MAX).to_string()
}

/// 16 hexadecimal digits that depend only on `key`.
pub(crate) fn stable_id(key: &str) -> String {
    digest(&SHA256, key.as_bytes()).as_ref().iter().take(8).fold(String::new(), |mut id, byte| {
        let _ = write!(id, "{byte:02x}");
        id
    })
}
