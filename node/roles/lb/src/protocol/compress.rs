//! Compression of an instance's responses, for apps with `[web] compress`.
//!
//! The head is rewritten and the body is encoded as it is read from the instance, so the cache and
//! the client both see an origin that compresses.

mod etag;
mod stream;

use rung_budget::Tenant;
use rung_compress::{AcceptEncoding, Coding, MIN_BYTES, is_compressible};

use crate::protocol::buffer::ReadBuffer;
use crate::protocol::fields::{Field, FieldKind, Span, list_elements};
use crate::protocol::head::BodyLength;
use crate::protocol::request_head::RequestHead;
use crate::protocol::response_head::ResponseHead;

pub(crate) use etag::restore_etags;
pub(crate) use stream::Compressor;

/// With one of these, the body is encoded already, or a digest covers its bytes.
const FIXED_BODY_FIELDS: [&str; 5] =
    ["content-encoding", "content-digest", "repr-digest", "digest", "content-md5"];

/// Rewrites the head of a final response, and returns the compressor for its body if it needs
/// one. `input` holds the start of the body.
pub(crate) fn start(
    request: &RequestHead,
    response: &mut ResponseHead,
    input: &mut ReadBuffer,
    tenant: Tenant,
) -> Option<Box<Compressor>> {
    if response.status == 304 {
        rewrite_not_modified(request, response);
        return None;
    }
    if !is_eligible(response) {
        return None;
    }
    add_vary(response);
    if response.status == 206 || response.content_length.is_some_and(|it| it < MIN_BYTES) {
        return None;
    }
    let coding = AcceptEncoding::of(request.named_fields()).choose(Coding::GENERATED)?;
    // A response to HEAD gets the head of the response to GET.
    let mut compressor = None;
    if response.body() != BodyLength::Empty {
        let started = Compressor::new(coding, response.body(), input, tenant)?;
        response.body = Some(started.output_length());
        compressor = Some(started);
    }
    response.content_length = None;
    remove(response, "accept-ranges");
    add(response, "content-encoding", coding.name().as_bytes());
    mark_etag(response, coding);
    compressor
}

fn is_eligible(response: &ResponseHead) -> bool {
    let mut directives = values(response, "cache-control").flat_map(list_elements);
    !matches!(response.status, 101 | 204 | 205)
        && values(response, "content-type").next().is_some_and(is_compressible)
        && FIXED_BODY_FIELDS.iter().all(|name| values(response, name).next().is_none())
        && !directives.any(|directive| directive.eq_ignore_ascii_case(b"no-transform"))
}

/// The fields of a 304 replace those of the stored response, which may be a compressed one.
fn rewrite_not_modified(request: &RequestHead, response: &mut ResponseHead) {
    let coding = values(response, "etag").next().and_then(|tag| etag::coding_held(request, tag));
    if coding.is_some() || values(response, "vary").next().is_some() {
        add_vary(response);
    }
    if let Some(coding) = coding {
        mark_etag(response, coding);
    }
    response.content_length = None;
    remove(response, "accept-ranges");
}

/// Merges into one field, because some caches read only the first.
fn add_vary(response: &mut ResponseHead) {
    let mut names: Vec<&[u8]> = values(response, "vary").flat_map(list_elements).collect();
    if names.iter().any(|name| *name == b"*" || name.eq_ignore_ascii_case(b"accept-encoding")) {
        return;
    }
    names.push(b"Accept-Encoding");
    let merged = names.join(&b", "[..]);
    remove(response, "vary");
    add(response, "vary", &merged);
}

fn mark_etag(response: &mut ResponseHead, coding: Coding) {
    let marked = values(response, "etag").next().and_then(|tag| etag::marked(tag, coding));
    if let Some(marked) = marked {
        remove(response, "etag");
        add(response, "etag", &marked);
    }
}

fn values<'a>(response: &'a ResponseHead, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    let named = response.forwarded().filter(|(own, _)| own.eq_ignore_ascii_case(name.as_bytes()));
    named.map(|(_, value)| value)
}

fn remove(response: &mut ResponseHead, name: &str) {
    let ResponseHead { fields, raw, .. } = response;
    fields.retain(|field| !field.name.get(raw).eq_ignore_ascii_case(name.as_bytes()));
}

fn add(response: &mut ResponseHead, name: &str, value: &[u8]) {
    let (name, value) =
        (append(&mut response.raw, name.as_bytes()), append(&mut response.raw, value));
    response.fields.push(Field { name, value, kind: FieldKind::Other });
}

/// Heads are written from their fields, so bytes after the end of `raw` serve as well as any.
fn append(raw: &mut Vec<u8>, bytes: &[u8]) -> Span {
    let start = raw.len();
    raw.extend_from_slice(bytes);
    Span::of(&raw[start..], raw)
}
