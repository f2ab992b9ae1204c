//! Messages of clients, put together from their frames.

use amq_protocol::protocol::basic::Publish;
use bytes::{Bytes, BytesMut};

use super::frames::Header;
use super::reply::{PRECONDITION_FAILED, Refusal, UNEXPECTED_FRAME};

/// A message that a client publishes.
#[derive(Clone, PartialEq, Debug)]
pub struct Message {
    pub publish: Publish,
    /// As they came in the header.
    pub properties: Bytes,
    pub body: Bytes,
}

/// Where a channel is in a message.
#[derive(Default, Debug)]
pub enum Content {
    /// It is not in any: only methods may come.
    #[default]
    None,
    /// The header comes next.
    Header(Publish),
    Body(Box<Partial>),
}

/// A message that is not complete yet.
#[derive(Debug)]
pub struct Partial {
    publish: Publish,
    properties: Bytes,
    size: usize,
    body: BytesMut,
}

/// Room that a message gets before more of it has come. Larger ones grow in place.
const FIRST_ROOM: usize = 1024 * 1024;

impl Content {
    pub fn is_none(&self) -> bool {
        matches!(self, Content::None)
    }

    /// Takes the header, and gives the message if it has no body.
    ///
    /// # Errors
    /// A header that nobody waits for, or a message that is too large.
    pub fn header(&mut self, header: Header, max: usize) -> Result<Option<Message>, Refusal> {
        let Content::Header(publish) = std::mem::take(self) else {
            return Err(Refusal::new(UNEXPECTED_FRAME, "unexpected content header"));
        };
        let Header { size, properties } = header;
        if size > max {
            let why = format!("a message of {size} bytes exceeds the limit of {max}");
            return Err(Refusal {
                class: 60,
                method: 40,
                ..Refusal::new(PRECONDITION_FAILED, why)
            });
        }
        if size == 0 {
            return Ok(Some(Message { publish, properties, body: Bytes::new() }));
        }
        let body = BytesMut::with_capacity(size.min(FIRST_ROOM));
        let partial = Partial { publish, properties, size, body };
        *self = Content::Body(Box::new(partial));
        Ok(None)
    }

    /// Takes a piece of the body, and gives the message when it is complete.
    ///
    /// # Errors
    /// A piece that nobody waits for, or more than the header told.
    pub fn body(&mut self, piece: &[u8]) -> Result<Option<Message>, Refusal> {
        let Content::Body(partial) = self else {
            return Err(Refusal::new(UNEXPECTED_FRAME, "unexpected content body"));
        };
        if piece.len() > partial.size - partial.body.len() {
            let why = format!(
                "the message body exceeds the size of {} declared in its header",
                partial.size
            );
            return Err(Refusal::new(UNEXPECTED_FRAME, why));
        }
        partial.body.extend_from_slice(piece);
        if partial.body.len() < partial.size {
            return Ok(None);
        }
        let Content::Body(partial) = std::mem::take(self) else {
            return Ok(None);
        };
        let Partial { publish, properties, body, .. } = *partial;
        Ok(Some(Message { publish, properties, body: body.freeze() }))
    }
}
