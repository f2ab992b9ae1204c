//! A stored response, and how it is given out.

use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;

use crate::conditional::{Validators, Wanted, wanted};
use crate::fields::{Field, elements, only, values};
use crate::freshness::Freshness;
use crate::statistics::Usage;
use crate::vary::Variant;

/// Tags that one response may have; what is beyond them is not looked at.
const MAX_TAGS: usize = 64;

/// What is sent: a whole head of HTTP/1.1, and the body behind it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    pub head: Vec<u8>,
    pub body: Bytes,
}

/// The head of something that is given out, whole or in parts.
#[derive(Debug)]
pub struct Head {
    status: u16,
    reason: Box<[u8]>,
    /// Lines of the head. The first `of_304` bytes go with a 304 as well.
    lines: Box<[u8]>,
    of_304: usize,
    etag: Option<Box<[u8]>>,
    last_modified: Option<Box<[u8]>>,
    freshness: Freshness,
}

#[derive(Debug)]
pub struct Object {
    head: Head,
    pub tags: Box<[Box<[u8]>]>,
    pub variant: Variant,
    /// It is for those too who tell who they are.
    pub shared: bool,
    pub body: Bytes,
    pub usage: Arc<Usage>,
    /// When there was last no new one to be had; zero for never.
    pub failed_ms: AtomicU64,
}

/// What is known of a response once its head is here.
#[derive(Debug)]
pub struct Judged {
    pub variant: Variant,
    pub shared: bool,
    pub freshness: Freshness,
}

impl Head {
    /// That of a file, which is as good as new for so long.
    pub fn of_file(fields: &[Field<'_>], fresh_s: u64) -> Head {
        Head::new(200, b"OK", fields, Freshness::always_new(fresh_s))
    }

    /// `fields` are those of the response.
    fn new(status: u16, reason: &[u8], fields: &[Field<'_>], freshness: Freshness) -> Head {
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
            freshness,
        }
    }

    pub fn validators(&self) -> Validators<'_> {
        Validators { etag: self.etag.as_deref(), last_modified: self.last_modified.as_deref() }
    }

    /// The head that a request for it gets, and which of `length` bytes follow.
    pub fn respond(
        &self,
        request: &[Field<'_>],
        head_only: bool,
        length: usize,
        now_ms: u64,
    ) -> (Vec<u8>, Range<usize>) {
        let mut wanted = match self.status {
            200 => wanted(request, self.validators(), length),
            _ => Wanted::Whole,
        };
        if head_only && wanted != Wanted::NotModified {
            wanted = Wanted::Whole;
        }
        let all = &self.lines[..];
        let (status, lines, range) = match wanted {
            Wanted::Whole => (self.status, all, 0..length),
            Wanted::NotModified => (304, &all[..self.of_304], 0..0),
            Wanted::Part(range) => (206, all, range),
            Wanted::NoSuchPart => (416, &[][..], 0..0),
        };
        let head = self.write(status, lines, &range, length, now_ms);
        (head, if head_only { 0..0 } else { range })
    }

    fn write(
        &self,
        status: u16,
        lines: &[u8],
        range: &Range<usize>,
        total: usize,
        now_ms: u64,
    ) -> Vec<u8> {
        let mut head = Vec::with_capacity(lines.len() + 192);
        let reason: &[u8] = match status {
            206 => b"Partial Content",
            304 => b"Not Modified",
            416 => b"Range Not Satisfiable",
            _ => &self.reason,
        };
        let (age, left) = (self.freshness.age_s(now_ms), self.freshness.ttl_s(now_ms));
        // Writing to memory does not fail.
        let _ = write!(head, "HTTP/1.1 {status} ");
        head.extend_from_slice(reason);
        head.extend_from_slice(b"\r\n");
        head.extend_from_slice(lines);
        let _ = write!(head, "age: {age}\r\ncache-status: rung; hit; ttl={left}\r\n");
        if status == 206 {
            let last = range.end.saturating_sub(1);
            let _ = write!(head, "content-range: bytes {}-{last}/{total}\r\n", range.start);
        } else if status == 416 {
            let _ = write!(head, "content-range: bytes */{total}\r\n");
        }
        if !matches!(status, 204 | 304) {
            let _ = write!(head, "content-length: {}\r\n", range.len());
        }
        head.extend_from_slice(b"\r\n");
        head
    }
}

impl Object {
    /// `fields` are those of the response.
    pub fn new(
        status: u16,
        reason: &[u8],
        fields: &[Field<'_>],
        judged: Judged,
        usage: Arc<Usage>,
    ) -> Object {
        Object {
            head: Head::new(status, reason, fields, judged.freshness),
            tags: tags(fields),
            variant: judged.variant,
            shared: judged.shared,
            body: Bytes::new(),
            usage,
            failed_ms: AtomicU64::new(0),
        }
    }

    pub fn status(&self) -> u16 {
        self.head.status
    }

    pub fn freshness(&self) -> &Freshness {
        &self.head.freshness
    }

    pub fn validators(&self) -> Validators<'_> {
        self.head.validators()
    }

    /// The same response after a 304 to a question about it (RFC 9111, 4.3.4): what that
    /// says replaces what was said.
    pub fn refreshed(&self, news: &[Field<'_>], judged: Judged) -> Object {
        let own = lines(&self.head.lines);
        let told = |field: &&Field<'_>| values_differ(field.0, news);
        let mut fields: Vec<Field<'_>> = own.iter().filter(told).copied().collect();
        fields.extend(news.iter().filter(|field| !field.0.eq_ignore_ascii_case(b"content-length")));
        let usage = Arc::clone(&self.usage);
        let mut object = Object::new(self.head.status, &self.head.reason, &fields, judged, usage);
        object.body = self.body.clone();
        object
    }

    /// What its fields are now, with those of a 304 over them.
    pub fn fields_with<'a>(&'a self, news: &[Field<'a>]) -> Vec<Field<'a>> {
        let own = lines(&self.head.lines).into_iter().filter(|field| values_differ(field.0, news));
        own.chain(news.iter().copied()).collect()
    }

    /// Bytes of memory that it takes, about.
    pub fn weight(&self) -> u64 {
        (self.body.len() + self.head.lines.len() + 512) as u64
    }

    /// What a request for it gets.
    pub fn answer(&self, request: &[Field<'_>], head_only: bool, now_ms: u64) -> Answer {
        let (head, range) = self.head.respond(request, head_only, self.body.len(), now_ms);
        Answer { head, body: self.body.slice(range) }
    }
}

/// Whether `news` is silent about a field.
fn values_differ(name: &[u8], news: &[Field<'_>]) -> bool {
    !news.iter().any(|field| field.0.eq_ignore_ascii_case(name))
}

/// The fields in lines that [`Object::new`] wrote.
fn lines(lines: &[u8]) -> Vec<Field<'_>> {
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

/// `Surrogate-Key` separates tags by blanks, `Cache-Tag` by commas.
fn tags(fields: &[Field<'_>]) -> Box<[Box<[u8]>]> {
    let keys = values(fields, "surrogate-key").flat_map(|value| value.split(|byte| *byte == b' '));
    keys.chain(elements(fields, "cache-tag"))
        .filter(|tag| !tag.is_empty())
        .take(MAX_TAGS)
        .chain(crate::purge::page_tag(fields))
        .map(Box::from)
        .collect()
}
