//! A stored response, and how it is given out.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;

use crate::body::{Body, Reader, Source};
use crate::conditional::{Part, Validators, Wanted};
use crate::disk::{DiskBody, DiskFile};
use crate::encoding::{Decoder, Encoder};
use crate::fields::{Field, elements, has, values};
use crate::fill::Response;
use crate::freshness::Freshness;
use crate::head::Head;
pub use crate::head::Outcome;
use crate::live::LiveBody;
use crate::statistics::Usage;
use crate::vary::Variant;

/// Tags that one response may have; what is beyond them is not looked at.
const MAX_TAGS: usize = 64;

/// What is sent: a whole head of HTTP/1.1, and the body behind it.
#[derive(Debug)]
pub struct Answer {
    pub head: Vec<u8>,
    pub body: Body,
}

/// Where the body of a stored response is.
#[derive(Clone, Debug)]
pub enum Content {
    Memory(Bytes),
    Disk(Arc<DiskBody>),
    /// It is still arriving.
    Live(Arc<LiveBody>),
}

#[derive(Debug)]
pub struct Object {
    pub head: Head,
    pub tags: Box<[Box<[u8]>]>,
    pub variant: Variant,
    /// It is for those too who tell who they are.
    pub shared: bool,
    pub content: Content,
    /// Set if the content is only a part of the complete body.
    pub part: Option<Part>,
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

impl Judged {
    /// For a response that goes to one client and is not stored.
    pub fn unstored() -> Judged {
        Judged { variant: Variant::default(), shared: false, freshness: Freshness::always_new(0) }
    }
}

/// What one request gets of a stored response.
pub struct Selection {
    wanted: Wanted,
    /// Offsets in the content. The end is `u64::MAX` while its length is unknown.
    pub bytes: Range<u64>,
}

impl Selection {
    /// Zero if it is unknown.
    pub fn known_length(&self) -> u64 {
        if self.bytes.end == u64::MAX { 0 } else { self.bytes.end - self.bytes.start }
    }
}

impl Object {
    pub fn new(response: &Response<'_>, judged: Judged, content: Content, now_ms: u64) -> Object {
        let (date, dated);
        let mut fields = response.fields;
        // RFC 9110, 6.6.1
        if !has(fields, "date") {
            date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(now_ms));
            dated = [fields, &[(b"date", date.as_bytes())]].concat();
            fields = &dated;
        }
        let head = Head::new(response.status, response.reason, fields, judged.freshness);
        Object::from_parts(head, tags(fields), judged.variant, judged.shared, content)
    }

    fn from_parts(
        head: Head,
        tags: Box<[Box<[u8]>]>,
        variant: Variant,
        shared: bool,
        content: Content,
    ) -> Object {
        let (usage, failed_ms) = (Arc::default(), AtomicU64::new(0));
        Object { head, tags, variant, shared, content, part: None, usage, failed_ms }
    }

    /// The same response in another tier.
    pub fn with_content(&self, content: Content) -> Object {
        Object {
            head: self.head.clone(),
            tags: self.tags.clone(),
            variant: self.variant.clone(),
            shared: self.shared,
            content,
            part: self.part.clone(),
            usage: Arc::clone(&self.usage),
            failed_ms: AtomicU64::new(0),
        }
    }

    /// Encodes everything but the content of a complete response.
    pub fn encode(&self, out: &mut Encoder) {
        self.head.encode(out);
        self.variant.encode(out);
        out.number(u64::from(self.shared));
    }

    pub fn decode(input: &mut Decoder<'_>, content: Content) -> Option<Object> {
        let (head, variant) = (Head::decode(input)?, Variant::decode(input)?);
        let tags = tags(&head.fields());
        Some(Object::from_parts(head, tags, variant, input.number()? == 1, content))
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

    pub fn disk_body(&self) -> Option<&Arc<DiskBody>> {
        if let Content::Disk(body) = &self.content { Some(body) } else { None }
    }

    pub fn disk_id(&self) -> Option<u64> {
        self.disk_body().map(|body| body.id)
    }

    /// Its fields, updated by those of a 304 (RFC 9111, 3.2). The fields that identify the stored
    /// bytes do not change.
    pub fn fields_with<'a>(&'a self, update: &[Field<'a>]) -> Vec<Field<'a>> {
        let is = |field: &Field<'_>, name: &[u8]| field.0.eq_ignore_ascii_case(name);
        let updates = |field: &&Field<'a>| !is(field, b"content-encoding") && !is(field, b"etag");
        let update: Vec<Field<'a>> = update.iter().filter(updates).copied().collect();
        let mut fields = self.head.fields();
        // The old date would make it look old.
        fields.retain(|own| !is(own, b"date") && !update.iter().any(|new| is(new, own.0)));
        fields.extend(update);
        fields
    }

    /// The same content with the `fields` that [`Object::fields_with`] returned.
    pub fn refreshed(&self, fields: &[Field<'_>], judged: Judged, now_ms: u64) -> Object {
        let Head { status, reason, .. } = &self.head;
        let response = Response { status: *status, reason, fields, length: None };
        let usage = Arc::clone(&self.usage);
        Object { usage, ..Object::new(&response, judged, self.content.clone(), now_ms) }
    }

    /// The approximate memory of everything but the body.
    pub fn head_weight(&self) -> u64 {
        self.head.len() as u64 + 512
    }

    /// Bytes of memory that it takes, about.
    pub fn weight(&self) -> u64 {
        self.head_weight()
            + match &self.content {
                Content::Memory(body) => body.len() as u64,
                // Its checksums.
                Content::Disk(body) => body.length >> 15,
                Content::Live(_) => 0,
            }
    }

    /// The approximate size in either tier.
    pub fn size(&self) -> u64 {
        self.head_weight() + self.content_length().unwrap_or(0)
    }

    fn content_length(&self) -> Option<u64> {
        match &self.content {
            Content::Memory(body) => Some(body.len() as u64),
            Content::Disk(body) => Some(body.length),
            Content::Live(body) => body.length,
        }
    }

    /// The length of the complete body.
    fn total(&self) -> Option<u64> {
        self.part.as_ref().map(|part| part.total).or_else(|| self.content_length())
    }

    /// Whether the content at `offset` is here or will be soon.
    pub fn is_available_soon(&self, offset: u64) -> bool {
        !matches!(&self.content, Content::Live(body) if !body.arrives_soon(offset))
    }

    /// The first byte of the complete body that a range request wants.
    pub fn range_start(&self, request: &[Field<'_>]) -> Option<u64> {
        match self.head.wanted(request, false, self.total()? as usize) {
            Wanted::Part(range) => Some(range.start as u64),
            _ => None,
        }
    }

    /// Evaluates a request's range and conditions. Returns `None` if the content lacks the bytes
    /// that it wants, or will not have them soon.
    pub fn select(&self, request: &[Field<'_>], head_only: bool) -> Option<Selection> {
        let total = self.total();
        let wanted = self.head.wanted(request, head_only, total.unwrap_or(u64::MAX) as usize);
        let bytes = match (&wanted, &self.part) {
            (Wanted::Part(_) | Wanted::NoSuchPart, _) if total.is_none() => return None,
            (Wanted::Part(range), None) => range.start as u64..range.end as u64,
            (Wanted::Part(range), Some(Part { range: held, .. })) => {
                let start = (range.start as u64).checked_sub(held.start)?;
                (range.end as u64 <= held.end).then(|| start..start + range.len() as u64)?
            }
            (_, Some(_)) => return None,
            (Wanted::Whole, None) if !head_only => 0..total.unwrap_or(u64::MAX),
            _ => 0..0,
        };
        self.is_available_soon(bytes.start).then_some(Selection { wanted, bytes })
    }

    /// `file` is needed if the content is on disk. Returns `None` if the content is a fill that
    /// takes no more readers.
    pub fn answer(
        &self,
        file: Option<&DiskFile>,
        selection: Selection,
        outcome: Outcome,
        now_ms: u64,
    ) -> Option<Answer> {
        let Selection { wanted, bytes } = selection;
        let body = match &self.content {
            _ if bytes.is_empty() => Body::Memory(Bytes::new()),
            Content::Memory(body) => {
                Body::Memory(body.slice(bytes.start as usize..bytes.end as usize))
            }
            Content::Disk(_) => file?.read(bytes),
            Content::Live(body) => Body::Stream(Reader(Source::Live(body.reader(bytes)?))),
        };
        Some(Answer { head: self.head.write(&wanted, self.total(), outcome, now_ms), body })
    }
}

/// A stored response that is ready to be served.
#[derive(Clone)]
pub struct Opened {
    pub object: Arc<Object>,
    /// Set if its content is on disk.
    pub file: Option<DiskFile>,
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
