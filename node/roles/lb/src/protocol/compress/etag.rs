//! The entity tags of compressed responses.
//!
//! A strong tag promises identical bytes, so `"a"` becomes `W/"a-rung-gzip"`. The suffix shows
//! which tags of a later request were changed here. The app gets those back as it sent them,
//! because many apps compare tags as plain strings.

use rung_compress::{AcceptEncoding, Coding};

use super::append;
use crate::protocol::fields::list_elements;
use crate::protocol::request_head::RequestHead;

const MARK: &[u8] = b"-rung-";

/// The tag of the compressed response. `None` if the app's tag is weak already, or malformed.
pub(super) fn marked(tag: &[u8], coding: Coding) -> Option<Vec<u8>> {
    let open = tag.strip_suffix(b"\"").filter(|open| open.starts_with(b"\""))?;
    Some([b"W/", open, MARK, coding.name().as_bytes(), b"\""].concat())
}

/// The inverse of [`marked`].
fn unmarked(tag: &[u8]) -> Option<(Vec<u8>, Coding)> {
    let open = tag.strip_prefix(b"W/")?.strip_suffix(b"\"")?;
    Coding::GENERATED.into_iter().find_map(|coding| {
        let original = open.strip_suffix(coding.name().as_bytes())?.strip_suffix(MARK)?;
        Some(([original, b"\""].concat(), coding))
    })
}

/// The coding in which the client has the response to which the app gave this tag.
pub(super) fn coding_held(request: &RequestHead, tag: &[u8]) -> Option<Coding> {
    let accepted = AcceptEncoding::of(request.named_fields());
    let fields = request.named_fields().filter(|it| it.0.eq_ignore_ascii_case(b"if-none-match"));
    let mut held = fields.flat_map(|(_, value)| list_elements(value)).filter_map(unmarked);
    held.find(|(original, coding)| original == tag && accepted.accepts(*coding)).map(|it| it.1)
}

/// The request with the app's own tags, if it has any that were marked.
pub(crate) fn restore_etags(request: &RequestHead) -> Option<Box<RequestHead>> {
    let mut restored: Option<Box<RequestHead>> = None;
    for (index, (name, value)) in request.named_fields().enumerate() {
        let is_if_match = name.eq_ignore_ascii_case(b"if-match");
        if !is_if_match && !name.eq_ignore_ascii_case(b"if-none-match") {
            continue;
        }
        // A 304 must not make a downstream cache serve a coding that its client cannot decode.
        let accepted = AcceptEncoding::of(request.named_fields());
        let original = |tag: &[u8]| {
            unmarked(tag).filter(|(_, coding)| is_if_match || accepted.accepts(*coding))
        };
        // Split without trimming, so that a tag that contains a comma is rejoined unchanged.
        let tags = value.split(|byte| *byte == b',');
        let tags =
            tags.map(|tag| original(tag.trim_ascii()).map_or_else(|| tag.to_vec(), |it| it.0));
        let joined = tags.collect::<Vec<_>>().join(&b',');
        if joined != value {
            let head = restored.get_or_insert_with(|| Box::new(request.clone()));
            head.fields[index].value = append(&mut head.raw, &joined);
        }
    }
    restored
}
