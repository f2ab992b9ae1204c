//! Conditional requests and ranges (RFC 9110, sections 13 and 14).

use std::ops::Range;

use rung_bucket::{Condition, Object};

use crate::error::{Result, S3Error};
use crate::request::{Request, decimal};
use crate::response::http_time;

/// `If-Match`, `If-Unmodified-Since`, `If-None-Match` and `If-Modified-Since`.
pub type ConditionHeaders = [&'static str; 4];

pub const OF_READ: ConditionHeaders =
    ["if-match", "if-unmodified-since", "if-none-match", "if-modified-since"];
pub const OF_COPY_SOURCE: ConditionHeaders = [
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-unmodified-since",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-modified-since",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Proceed,
    NotModified,
    Failed,
}

pub fn evaluate(request: &Request, names: ConditionHeaders, object: &Object) -> Verdict {
    let [matches, unmodified, none_match, modified] = names.map(|name| request.header(name));
    let is_listed = |list: &str, allow_weak: bool| {
        let tags = list.split(',').map(str::trim);
        let mut tags = tags.map(|tag| tag.strip_prefix("W/").filter(|_| allow_weak).unwrap_or(tag));
        tags.any(|tag| tag == "*" || unquoted(tag) == object.etag)
    };
    let is_newer = |date: Option<&str>| {
        Some(http_time(object.modified_ms) > httpdate::parse_http_date(date?).ok()?)
    };
    if matches.map(|list| !is_listed(list, false)).or_else(|| is_newer(unmodified)) == Some(true) {
        return Verdict::Failed;
    }
    match none_match.map(|list| !is_listed(list, true)).or_else(|| is_newer(modified)) {
        Some(false) => Verdict::NotModified,
        _ => Verdict::Proceed,
    }
}

/// The condition of a PUT, copy, completed upload or DELETE.
pub fn of_write(request: &Request) -> Result<Condition> {
    match (request.header("if-match"), request.header("if-none-match")) {
        (None, None) => Ok(Condition::Any),
        (None, Some("*")) => Ok(Condition::Absent),
        (Some("*"), None) => Ok(Condition::Present),
        (Some(etag), None) if !etag.contains(',') => Ok(Condition::Etag(unquoted(etag).to_owned())),
        _ => Err(S3Error::not_implemented(
            "conditions on writes other than `If-None-Match: *` or If-Match with one ETag",
        )),
    }
}

pub fn unquoted(etag: &str) -> &str {
    etag.trim().trim_matches('"')
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Selection {
    Whole,
    Part(Range<u64>),
    Unsatisfiable,
}

/// Like S3, it ignores a malformed `Range` and one with several ranges.
pub fn select(request: &Request, object: &Object) -> Selection {
    let is_current = |validator: &str| match httpdate::parse_http_date(validator) {
        Ok(date) => date == http_time(object.modified_ms),
        Err(_) => unquoted(validator) == object.etag,
    };
    let range =
        request.header("range").filter(|_| request.header("if-range").is_none_or(is_current));
    match range.and_then(|range| parse_range(range, object.size)) {
        None => Selection::Whole,
        Some(range) if range.is_empty() => Selection::Unsatisfiable,
        Some(range) => Selection::Part(range),
    }
}

fn parse_range(text: &str, size: u64) -> Option<Range<u64>> {
    match text.strip_prefix("bytes=")?.trim().split_once('-')? {
        ("", suffix) => Some(size.saturating_sub(decimal(suffix)?)..size),
        (first, "") => Some(decimal(first)?..size),
        _ => closed_range(text).map(|range| range.start..range.end.min(size)),
    }
}

/// Parses `bytes=FIRST-LAST`.
pub fn closed_range(text: &str) -> Option<Range<u64>> {
    let (first, last) = text.strip_prefix("bytes=")?.trim().split_once('-')?;
    let (first, last) = (decimal(first)?, decimal(last)?);
    (first <= last).then_some(first..last.saturating_add(1))
}
