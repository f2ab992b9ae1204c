//! What of a stored response a request wants: all of it, a part, or only to hear that its
//! own copy is still good (RFC 9110, 13 and 14).

use std::ops::Range;

use crate::date::date_ms;
use crate::fields::{Field, elements, has, only};
use crate::fill::Response;

/// The fields with which a request selects less than the whole response.
pub const SELECTORS: [&str; 4] = ["range", "if-none-match", "if-modified-since", "if-range"];

/// The bytes that a partial response holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    pub range: Range<u64>,
    pub total: u64,
}

impl Part {
    /// Parses the `Content-Range` of a 206, which must agree with its `Content-Length`.
    pub fn of(response: &Response<'_>) -> Option<Part> {
        let text = std::str::from_utf8(only(response.fields, "content-range")?).ok()?;
        let (range, total) = text.strip_prefix("bytes ")?.split_once('/')?;
        let (first, last) = range.split_once('-')?;
        let [first, last, total] = [first, last, total].map(|number| number.parse::<u64>().ok());
        let (range, total) = (first?..last?.checked_add(1)?, total?);
        let is_valid = !range.is_empty()
            && range.end <= total
            && response.length.is_none_or(|length| length == range.end - range.start);
        is_valid.then_some(Part { range, total })
    }
}

/// What a client is to get.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wanted {
    Whole,
    NotModified,
    Part(Range<usize>),
    /// It asks for bytes that are not there.
    NoSuchPart,
}

/// What a stored response is known by.
#[derive(Clone, Copy, Debug, Default)]
pub struct Validators<'a> {
    pub etag: Option<&'a [u8]>,
    pub last_modified: Option<&'a [u8]>,
    /// Stands in for a missing `Last-Modified` (RFC 9111, 4.3.2).
    pub date: Option<&'a [u8]>,
}

/// Whether only the app can judge a request.
pub fn is_for_the_app(request: &[Field<'_>]) -> bool {
    has(request, "if-match") || has(request, "if-unmodified-since")
}

/// What a request wants of a stored response with status 200 and `length` bytes.
pub fn wanted(request: &[Field<'_>], stored: Validators<'_>, length: usize) -> Wanted {
    if has(request, "if-none-match") {
        // A weak comparison; where it is there, the date does not count.
        let same =
            |tag: &[u8]| tag == b"*" || stored.etag.is_some_and(|own| weak(own) == weak(tag));
        if elements(request, "if-none-match").any(same) {
            return Wanted::NotModified;
        }
    } else if let Some(since) = only(request, "if-modified-since").and_then(date_ms)
        && let Some(modified) = stored.last_modified.or(stored.date).and_then(date_ms)
        && modified <= since
    {
        return Wanted::NotModified;
    }
    let Some(range) = only(request, "range").filter(|_| range_counts(request, stored)) else {
        return Wanted::Whole;
    };
    part(range, length)
}

/// `If-Range`: the client has a part of what it names, and wants the rest of the same.
fn range_counts(request: &[Field<'_>], stored: Validators<'_>) -> bool {
    if !has(request, "if-range") {
        return true;
    }
    let Some(own) = only(request, "if-range") else { return false };
    if own.starts_with(b"\"") {
        return stored.etag == Some(own);
    }
    // A weak tag proves nothing about bytes, and a date only if it is the very same.
    !own.starts_with(b"W/") && stored.last_modified == Some(own)
}

fn weak(tag: &[u8]) -> &[u8] {
    tag.strip_prefix(b"W/").unwrap_or(tag)
}

/// One range of bytes. Several at once, or another unit, are answered with everything, as a
/// server may.
fn part(range: &[u8], length: usize) -> Wanted {
    let Some((unit, range)) = std::str::from_utf8(range).ok().and_then(|text| text.split_once('='))
    else {
        return Wanted::Whole;
    };
    let Some((first, last)) = range.trim().split_once('-') else { return Wanted::Whole };
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let plain = unit.trim().eq_ignore_ascii_case("bytes") && is_number(first) && is_number(last);
    if !plain || (first.is_empty() && last.is_empty()) {
        return Wanted::Whole;
    }
    // Too large for a number is beyond every end.
    let number = |text: &str| text.parse().unwrap_or(usize::MAX);
    if first.is_empty() {
        let count = number(last).min(length);
        return if count == 0 { Wanted::NoSuchPart } else { Wanted::Part(length - count..length) };
    }
    let first = number(first);
    let last = if last.is_empty() { usize::MAX } else { number(last) };
    if last < first {
        return Wanted::Whole;
    }
    if first >= length {
        return Wanted::NoSuchPart;
    }
    Wanted::Part(first..last.saturating_add(1).min(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODIFIED: &[u8] = b"Sun, 06 Nov 1994 08:49:37 GMT";
    const LATER: &[u8] = b"Sun, 06 Nov 1994 08:49:38 GMT";
    const EARLIER: &[u8] = b"Sun, 06 Nov 1994 08:49:36 GMT";
    const STORED: Validators<'_> =
        Validators { etag: Some(b"\"v1\""), last_modified: Some(MODIFIED), date: Some(LATER) };

    fn want(request: &[Field<'_>]) -> Wanted {
        wanted(request, STORED, 100)
    }

    #[test]
    fn a_copy_that_is_still_good_is_not_sent_again() {
        for tag in ["\"v1\"", "W/\"v1\"", "\"v0\", \"v1\"", "*"] {
            assert_eq!(want(&[(b"if-none-match", tag.as_bytes())]), Wanted::NotModified, "{tag}");
        }
        assert_eq!(want(&[(b"if-none-match", b"\"v2\"")]), Wanted::Whole);
        assert_eq!(want(&[(b"if-modified-since", MODIFIED)]), Wanted::NotModified);
        assert_eq!(want(&[(b"if-modified-since", LATER)]), Wanted::NotModified);
        assert_eq!(want(&[(b"if-modified-since", EARLIER)]), Wanted::Whole);
        let both: [Field<'_>; 2] = [(b"if-none-match", b"\"v2\""), (b"if-modified-since", LATER)];
        assert_eq!(want(&both), Wanted::Whole, "the tag counts alone");
        assert_eq!(wanted(&both[..1], Validators::default(), 1), Wanted::Whole);
        let only_dated = Validators { last_modified: None, ..STORED };
        assert_eq!(wanted(&both[1..], only_dated, 1), Wanted::NotModified);
    }

    #[test]
    fn ranges_are_those_of_the_rfc() {
        for (range, expected) in [
            ("bytes=0-0", Wanted::Part(0..1)),
            ("bytes=10-19", Wanted::Part(10..20)),
            ("bytes=90-", Wanted::Part(90..100)),
            ("Bytes=90-1000", Wanted::Part(90..100)),
            ("bytes=-10", Wanted::Part(90..100)),
            ("bytes=-1000", Wanted::Part(0..100)),
            ("bytes=0-99999999999999999999999", Wanted::Part(0..100)),
            ("bytes=100-", Wanted::NoSuchPart),
            ("bytes=99999999999999999999999-", Wanted::NoSuchPart),
            ("bytes=-0", Wanted::NoSuchPart),
            ("bytes=5-4", Wanted::Whole),
            ("bytes=-", Wanted::Whole),
            ("bytes=+1-2", Wanted::Whole),
            ("bytes=0-1,5-6", Wanted::Whole),
            ("lines=0-1", Wanted::Whole),
            ("0-1", Wanted::Whole),
        ] {
            assert_eq!(want(&[(b"range", range.as_bytes())]), expected, "{range}");
        }
    }

    #[test]
    fn a_part_of_something_else_is_never_appended() {
        let range: Field<'_> = (b"range", b"bytes=50-");
        for (own, counts) in [
            (&b"\"v1\""[..], true),
            (b"\"v2\"", false),
            (b"W/\"v1\"", false),
            (MODIFIED, true),
            (LATER, false),
        ] {
            let expected = if counts { Wanted::Part(50..100) } else { Wanted::Whole };
            assert_eq!(want(&[range, (b"if-range", own)]), expected);
        }
    }
}
