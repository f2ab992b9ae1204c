//! The head of a stored response or a static file, and the head that a client gets.

use std::ops::Range;

use crate::conditional::{Validators, Wanted, wanted};
use crate::encoding::{Decoder, Encoder};
use crate::fields::{Field, elements, only};
use crate::freshness::Freshness;

/// The cache's part in a response, for `Cache-Status` (RFC 9211).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Hit,
    Stored,
    Forwarded,
    Revalidated,
}

/// The head of something that is given out, whole or in parts.
#[derive(Clone, Debug)]
pub struct Head {
    pub(crate) status: u16,
    pub(crate) reason: Box<[u8]>,
    /// Lines of the head. The first `of_304` bytes go with a 304 as well.
    lines: Box<[u8]>,
    of_304: usize,
    etag: Option<Box<[u8]>>,
    last_modified: Option<Box<[u8]>>,
    date: Option<Box<[u8]>>,
    pub(crate) freshness: Freshness,
}

impl Head {
    /// That of a file, which is as good as new for so long.
    pub fn of_file(fields: &[Field<'_>], fresh_s: u64) -> Head {
        Head::new(200, b"OK", fields, Freshness::always_new(fresh_s))
    }

    /// `fields` are those of the response.
    pub(crate) fn new(
        status: u16,
        reason: &[u8],
        fields: &[Field<'_>],
        freshness: Freshness,
    ) -> Head {
        let listed: Vec<&[u8]> = elements(fields, "connection").collect();
        let stays = |field: &&Field<'_>| {
            !is_for_one_connection(field.0)
                && !listed.iter().any(|name| name.eq_ignore_ascii_case(field.0))
        };
        let (with_304, others): (Vec<_>, Vec<_>) =
            fields.iter().filter(stays).partition(|field| goes_with_304(field.0));
        let mut lines = Vec::new();
        let mut of_304 = 0;
        for (fields, short) in [(with_304, true), (others, false)] {
            for (name, value) in fields {
                for part in [name, &b": "[..], value, b"\r\n"] {
                    lines.extend_from_slice(part);
                }
            }
            if short {
                of_304 = lines.len();
            }
        }
        let copy = |name: &str| only(fields, name).map(Box::from);
        Head {
            status,
            reason: reason.into(),
            lines: lines.into(),
            of_304,
            etag: copy("etag"),
            last_modified: copy("last-modified"),
            date: copy("date"),
            freshness,
        }
    }

    pub fn validators(&self) -> Validators<'_> {
        Validators {
            etag: self.etag.as_deref(),
            last_modified: self.last_modified.as_deref(),
            date: self.date.as_deref(),
        }
    }

    pub(crate) fn fields(&self) -> Vec<Field<'_>> {
        parse_lines(&self.lines)
    }

    pub(crate) fn len(&self) -> usize {
        self.lines.len()
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.number(u64::from(self.status));
        out.bytes(&self.reason);
        out.bytes(&self.lines);
        self.freshness.encode(out);
    }

    pub(crate) fn decode(input: &mut Decoder<'_>) -> Option<Head> {
        let status = u16::try_from(input.number()?).ok()?;
        let (reason, fields) = (input.bytes()?, parse_lines(input.bytes()?));
        Some(Head::new(status, reason, &fields, Freshness::decode(input)?))
    }

    /// What a request wants of a body of `length` bytes.
    pub(crate) fn wanted(&self, request: &[Field<'_>], head_only: bool, length: usize) -> Wanted {
        if self.status != 200 {
            return Wanted::Whole;
        }
        match wanted(request, self.validators(), length) {
            Wanted::Part(_) | Wanted::NoSuchPart if head_only => Wanted::Whole,
            wanted => wanted,
        }
    }

    /// The head that a request for it gets, and which of `length` bytes follow.
    pub fn respond(
        &self,
        request: &[Field<'_>],
        head_only: bool,
        length: usize,
        now_ms: u64,
    ) -> (Vec<u8>, Range<usize>) {
        let wanted = self.wanted(request, head_only, length);
        let head = self.write(&wanted, Some(length as u64), Outcome::Hit, now_ms);
        let range = match wanted {
            Wanted::Whole if !head_only => 0..length,
            Wanted::Part(range) => range,
            _ => 0..0,
        };
        (head, range)
    }

    /// `total` is the length of the complete body, which is unknown while a chunked one arrives.
    pub(crate) fn write(
        &self,
        wanted: &Wanted,
        total: Option<u64>,
        outcome: Outcome,
        now_ms: u64,
    ) -> Vec<u8> {
        let (status, reason, lines): (u16, &[u8], &[u8]) = match wanted {
            Wanted::Whole => (self.status, &self.reason, &self.lines),
            Wanted::NotModified => (304, b"Not Modified", &self.lines[..self.of_304]),
            Wanted::Part(_) => (206, b"Partial Content", &self.lines),
            Wanted::NoSuchPart => (416, b"Range Not Satisfiable", &[]),
        };
        let mut head = Vec::with_capacity(lines.len() + 192);
        let (age, left) = (self.freshness.age_s(now_ms), self.freshness.ttl_s(now_ms));
        push_number(&mut head, "HTTP/1.1 ", status, " ");
        head.extend_from_slice(reason);
        head.extend_from_slice(b"\r\n");
        head.extend_from_slice(lines);
        push_number(&mut head, "age: ", age, "\r\ncache-status: rung; ");
        match outcome {
            Outcome::Hit => push_number(&mut head, "hit; ttl=", left, "\r\n"),
            Outcome::Stored => head.extend_from_slice(b"fwd=uri-miss; stored\r\n"),
            Outcome::Forwarded => head.extend_from_slice(b"fwd=uri-miss\r\n"),
            Outcome::Revalidated => head.extend_from_slice(b"fwd=stale; fwd-status=304\r\n"),
        }
        match (wanted, total) {
            _ if matches!(status, 204 | 304) => {}
            (_, None) => head.extend_from_slice(b"transfer-encoding: chunked\r\n"),
            (Wanted::Part(range), Some(total)) => {
                push_number(&mut head, "content-range: bytes ", range.start, "");
                push_number(&mut head, "-", range.end - 1, "");
                push_number(&mut head, "/", total, "\r\n");
                push_number(&mut head, "content-length: ", range.len(), "\r\n");
            }
            (Wanted::NoSuchPart, Some(total)) => {
                push_number(&mut head, "content-range: bytes */", total, "\r\n");
                head.extend_from_slice(b"content-length: 0\r\n");
            }
            (_, Some(total)) => push_number(&mut head, "content-length: ", total, "\r\n"),
        }
        head.extend_from_slice(b"\r\n");
        head
    }
}

/// Appends a number between two strings. Every hit does this, and `write!` is slower.
#[inline]
fn push_number(head: &mut Vec<u8>, before: &str, number: impl itoa::Integer, after: &str) {
    head.extend_from_slice(before.as_bytes());
    head.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    head.extend_from_slice(after.as_bytes());
}

/// The fields in lines that [`Head::new`] wrote.
fn parse_lines(lines: &[u8]) -> Vec<Field<'_>> {
    let mut fields = Vec::new();
    for line in lines.split(|byte| *byte == b'\n') {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if let Some(colon) = line.iter().position(|byte| *byte == b':') {
            fields.push((&line[..colon], line[colon + 1..].trim_ascii()));
        }
    }
    fields
}

/// Fields that are not kept: those of one connection (RFC 9111, 3.1), and those that are
/// written anew with each answer.
fn is_for_one_connection(name: &[u8]) -> bool {
    [
        "connection",
        "keep-alive",
        "proxy-authenticate",
        "proxy-authentication-info",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
        "content-length",
        "content-range",
        "age",
        "cache-status",
    ]
    .iter()
    .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// What a client needs to hear again (RFC 9110, 15.4.5). Of the rest it has a copy.
fn goes_with_304(name: &[u8]) -> bool {
    !name.get(..8).is_some_and(|start| start.eq_ignore_ascii_case(b"content-"))
        || name.eq_ignore_ascii_case(b"content-location")
        || name.eq_ignore_ascii_case(b"content-security-policy")
}
