//! The conditions that a log line must meet.

use std::ops::RangeInclusive;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};
use rung_api::{LogMatch, LogSearch};

use crate::SecretMask;

const MAX_PATTERN_BYTES: usize = 500;
const MAX_PROGRAM_BYTES: usize = 4 << 20;

/// Why a search is invalid.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    #[error("the pattern is longer than {MAX_PATTERN_BYTES} bytes")]
    PatternTooLong,
    #[error("the pattern is not a usable regular expression")]
    Pattern(#[source] regex::Error),
    #[error("{0:?} is not an HTTP status such as 404, or a class such as 5xx")]
    Status(String),
    #[error("the time range is empty, because `since` is not before `until`")]
    EmptyRange,
    #[error("`follow` cannot be combined with `until`")]
    FollowUntil,
    #[error("`status` and `show_query` apply only to `requests`")]
    NotRequests,
}

/// A validated [`LogSearch`].
#[derive(Clone, Debug)]
pub struct Filter {
    pub(crate) since_ms: u64,
    until_ms: u64,
    pattern: Option<Regex>,
    mask: Option<Arc<SecretMask>>,
    statuses: Vec<RangeInclusive<u16>>,
    /// The app, and the field by which its lines in an access log are found without parsing.
    pub(crate) app: Option<(String, memchr::memmem::Finder<'static>)>,
    pub(crate) show_query: bool,
    pub(crate) overdue: bool,
}

impl Filter {
    /// Compiles the conditions of a search.
    ///
    /// # Errors
    /// When one is malformed, or two contradict each other.
    pub fn new(search: &LogSearch) -> Result<Self, FilterError> {
        let since_ms = search.since_ms.unwrap_or(0);
        let until_ms = search.until_ms.unwrap_or(u64::MAX);
        if since_ms >= until_ms {
            return Err(FilterError::EmptyRange);
        }
        if search.follow && search.until_ms.is_some() {
            return Err(FilterError::FollowUntil);
        }
        if !search.requests && (search.status.is_some() || search.show_query) {
            return Err(FilterError::NotRequests);
        }
        let pattern = search.grep.as_deref().map(|text| compile(text, search.ignore_case));
        let statuses = search.status.iter().flat_map(|list| list.split(',')).map(parse_status);
        let finder =
            |app: &str| memchr::memmem::Finder::new(&format!("\"app\":\"{app}\"")).into_owned();
        Ok(Self {
            since_ms,
            until_ms,
            pattern: pattern.transpose()?,
            mask: None,
            statuses: statuses.collect::<Result<_, _>>()?,
            app: search.app.as_ref().map(|app| (app.clone(), finder(app))),
            show_query: search.show_query,
            overdue: search.overdue,
        })
    }

    /// Matches the pattern against masked lines, so that matches reveal nothing about secrets.
    pub fn with_mask(self, mask: Option<Arc<SecretMask>>) -> Self {
        Self { mask, ..self }
    }

    /// Whether a line is in the time range and matches the pattern.
    pub fn accepts(&self, line: &LogMatch) -> bool {
        self.accepts_time(line.at_ms) && self.accepts_text(&line.line)
    }

    pub(crate) fn accepts_time(&self, at_ms: u64) -> bool {
        (self.since_ms..self.until_ms).contains(&at_ms)
    }

    pub(crate) fn accepts_text(&self, text: &str) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| match &self.mask {
            Some(mask) => pattern.is_match(&mask.apply(text)),
            None => pattern.is_match(text),
        })
    }

    pub(crate) fn accepts_status(&self, status: u16) -> bool {
        self.statuses.is_empty() || self.statuses.iter().any(|range| range.contains(&status))
    }
}

fn compile(pattern: &str, ignore_case: bool) -> Result<Regex, FilterError> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(FilterError::PatternTooLong);
    }
    let mut builder = RegexBuilder::new(pattern);
    builder.case_insensitive(ignore_case).size_limit(MAX_PROGRAM_BYTES);
    builder.build().map_err(FilterError::Pattern)
}

/// Parses `404`, `5xx`, or `0` for requests that got no response.
fn parse_status(text: &str) -> Result<RangeInclusive<u16>, FilterError> {
    match text.trim().to_ascii_lowercase().as_bytes() {
        b"0" => Ok(0..=0),
        [class @ b'1'..=b'9', b'x', b'x'] => {
            let first = u16::from(class - b'0') * 100;
            Ok(first..=first + 99)
        }
        digits @ [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9'] => {
            let status = digits.iter().fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'));
            Ok(status..=status)
        }
        _ => Err(FilterError::Status(text.to_owned())),
    }
}
