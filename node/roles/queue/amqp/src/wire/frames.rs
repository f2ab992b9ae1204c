//! Frames as clients send them: size and end are checked before anything is read,
//! bodies are not copied.

use amq_protocol::protocol::{AMQPClass, basic, parse_class};
use bytes::{Buf, Bytes, BytesMut};
use rung_queue::properties::Properties;

use super::reply::{FRAME_ERROR, Refusal, SYNTAX_ERROR, UNEXPECTED_FRAME};

/// Bytes of kind, channel and size.
pub const HEAD: usize = 7;
/// What surrounds the payload.
pub const AROUND: usize = HEAD + 1;
/// The last byte of every frame.
pub const END: u8 = 0xce;
/// The size of frames before it is negotiated: some clients tell much of themselves.
pub const FIRST_MAX: usize = 8192;
/// Bytes of a content header that are not properties.
const FIXED: usize = 12;

/// A frame of a client.
#[derive(Clone, PartialEq, Debug)]
pub enum Frame {
    Method(u16, AMQPClass),
    Header(u16, Header),
    Body(u16, Bytes),
    Heartbeat,
}

impl Frame {
    pub fn is_publish(&self) -> bool {
        let publish =
            |method: &AMQPClass| matches!(method, AMQPClass::Basic(basic::AMQPMethod::Publish(_)));
        matches!(self, Frame::Method(_, method) if publish(method))
    }
}

/// What comes before the body of a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    /// Of the body.
    pub size: usize,
    /// Flags and values as they came. They can be read.
    pub properties: Bytes,
}

/// Takes a whole frame off the front of the input.
///
/// # Errors
/// A frame that is too large, malformed or unknown: the connection is to be closed.
pub fn take_frame(input: &mut BytesMut, max: usize) -> Result<Option<Frame>, Refusal> {
    let Some(&[kind, c0, c1, s0, s1, s2, s3]) = input.first_chunk::<HEAD>() else {
        return Ok(None);
    };
    let channel = u16::from_be_bytes([c0, c1]);
    let size = u32::from_be_bytes([s0, s1, s2, s3]) as usize;
    if !matches!(kind, 1..=3 | 8) {
        return Err(Refusal::new(FRAME_ERROR, format!("unknown frame type {kind}")));
    }
    // Many clients count the payload alone, and are let in with it as by RabbitMQ.
    if size > max {
        let why = format!("a frame of {size} bytes exceeds the negotiated maximum of {max}");
        return Err(Refusal::new(FRAME_ERROR, why));
    }
    if input.len() < AROUND + size {
        return Ok(None);
    }
    if input[HEAD + size] != END {
        return Err(Refusal::new(FRAME_ERROR, "a frame has an invalid end marker"));
    }
    input.advance(HEAD);
    let payload = input.split_to(size).freeze();
    input.advance(1);
    let frame = match kind {
        1 => Frame::Method(channel, method(&payload)?),
        2 => Frame::Header(channel, header(&payload)?),
        3 => Frame::Body(channel, payload),
        _ => Frame::Heartbeat,
    };
    Ok(Some(frame))
}

fn method(payload: &[u8]) -> Result<AMQPClass, Refusal> {
    match parse_class(payload) {
        Ok(([], method)) => Ok(method),
        _ => Err(unreadable(payload)),
    }
}

/// The refusal of a method that does not exist, or whose arguments are malformed.
fn unreadable(payload: &[u8]) -> Refusal {
    let &[c0, c1, m0, m1, ..] = payload else {
        return Refusal::new(SYNTAX_ERROR, "a method frame has no class and method ID");
    };
    let (class, method) = (u16::from_be_bytes([c0, c1]), u16::from_be_bytes([m0, m1]));
    let why = format!("there is no method {class}.{method}, or its arguments are malformed");
    Refusal { class, method, ..Refusal::new(SYNTAX_ERROR, why) }
}

fn header(payload: &[u8]) -> Result<Header, Refusal> {
    let parts = payload.split_first_chunk::<FIXED>();
    let Some((fixed, _)) = parts.filter(|(_, rest)| Properties::parse(rest).is_some()) else {
        return Err(Refusal::new(SYNTAX_ERROR, "the message properties are malformed"));
    };
    let [high, low, _, _, size @ ..] = *fixed;
    let class = u16::from_be_bytes([high, low]);
    if class != 60 {
        let why = format!("a content header has class {class}; expected 60");
        return Err(Refusal::new(UNEXPECTED_FRAME, why));
    }
    let size = usize::try_from(u64::from_be_bytes(size)).unwrap_or(usize::MAX);
    // A copy, so that a message does not keep all that was read with it.
    Ok(Header { size, properties: Bytes::copy_from_slice(&payload[FIXED..]) })
}
