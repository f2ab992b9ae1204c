//! An incremental parser of RESP2 replies.

use bytes::{Buf, Bytes, BytesMut};

use crate::Cause;

const MAX_LINE_BYTES: usize = 64 << 10;
const MAX_REPLY_BYTES: usize = 2 << 30;
const MAX_DEPTH: usize = 16;

#[derive(PartialEq, Eq, Debug)]
pub enum Reply {
    Null,
    /// A string, a status, or the digits of an integer.
    Value(Bytes),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    pub fn bytes(&self) -> Option<&[u8]> {
        if let Self::Value(bytes) = self { Some(bytes) } else { None }
    }

    pub fn integer(&self) -> Option<i64> {
        integer(self.bytes()?)
    }

    pub fn array(&self) -> Option<&[Self]> {
        if let Self::Array(elements) = self { Some(elements) } else { None }
    }

    pub fn strings(&self) -> Option<Vec<&[u8]>> {
        self.array()?.iter().map(Self::bytes).collect()
    }

    /// A value in an array of alternating names and values.
    pub fn field(&self, name: &str) -> Option<&Self> {
        self.array()?.chunks(2).find(|pair| pair[0].bytes() == Some(name.as_bytes()))?.get(1)
    }
}

fn integer(digits: &[u8]) -> Option<i64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

#[derive(Default)]
pub struct Parser {
    /// The incomplete arrays with their lengths, outermost first.
    arrays: Vec<(Vec<Reply>, usize)>,
    /// The memory that they take.
    size: usize,
}

impl Parser {
    /// Consumes input up to the end of the next reply. Returns `None` if it needs more.
    pub fn parse(&mut self, input: &mut BytesMut) -> Result<Option<Reply>, Cause> {
        loop {
            let Some(end) = input.iter().take(MAX_LINE_BYTES).position(|it| *it == b'\n') else {
                return if input.len() < MAX_LINE_BYTES { Ok(None) } else { Err(Cause::Protocol) };
            };
            let [kind, ref line @ .., b'\r'] = input[..end] else { return Err(Cause::Protocol) };
            let length = integer(line).and_then(|length| usize::try_from(length).ok());
            let is_null = matches!((kind, line), (b'$' | b'*', b"-1"));
            let (start, bytes) = match (kind, length) {
                (b'$', Some(length)) => (end + 1, length),
                _ => (1, line.len()),
            };
            let size = (self.size + size_of::<Reply>()).saturating_add(bytes);
            if size > MAX_REPLY_BYTES || self.arrays.len() > MAX_DEPTH {
                return Err(Cause::Protocol);
            }
            if input.len() < start + bytes + 2 {
                return Ok(None);
            }
            self.size = size;
            input.advance(start);
            let value = input.split_to(bytes).freeze();
            input.advance(2);
            let element = match (kind, length) {
                _ if is_null => Reply::Null,
                (b'$', Some(_)) | (b'+' | b':', _) => Reply::Value(value),
                (b'-', _) => Reply::Error(String::from_utf8_lossy(&value).into_owned()),
                (b'*', Some(0)) => Reply::Array(Vec::new()),
                (b'*', Some(length)) => {
                    self.arrays.push((Vec::new(), length));
                    continue;
                }
                _ => return Err(Cause::Protocol),
            };
            if let Some(reply) = self.append(element) {
                return Ok(Some(reply));
            }
        }
    }

    /// Returns the reply if the element completes it.
    fn append(&mut self, mut element: Reply) -> Option<Reply> {
        while let Some((elements, _)) = self.arrays.last_mut() {
            elements.push(element);
            element = Reply::Array(self.arrays.pop_if(|(all, length)| all.len() == *length)?.0);
        }
        self.size = 0;
        Some(element)
    }
}

/// Parses any bytes as a URL and as a reply, for a fuzzer.
///
/// # Panics
/// When the reply depends on how the input is split.
#[doc(hidden)]
pub fn parse_any(bytes: &[u8]) {
    crate::Url::parse(&String::from_utf8_lossy(bytes));
    let [whole, split] = [usize::MAX, 1].map(|size| {
        let (mut parser, mut input) = (Parser::default(), BytesMut::new());
        bytes.chunks(size).find_map(|chunk| {
            input.extend_from_slice(chunk);
            parser.parse(&mut input).map_err(drop).transpose()
        })
    });
    assert_eq!(whole, split);
    if let Some(Ok(reply)) = whole {
        crate::rebuild::stream(b"key", &reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_reply_parses_alike_however_it_is_split() {
        let sample = b"*4\r\n$3\r\na\r\n\r\n*2\r\n:-1\r\n*0\r\n$-1\r\n-ERR no\r\n";
        for index in 0..sample.len() {
            for byte in b"*$:-019\r\n\xff" {
                let mut damaged = *sample;
                damaged[index] = *byte;
                parse_any(&damaged);
            }
        }
    }

    #[test]
    fn other_protocols_and_unbounded_replies_are_rejected() {
        let (deep, long) = ("*1\r\n".repeat(99), "+".repeat(MAX_LINE_BYTES));
        for input in ["HTTP/1.1 400\r\n", "\r\n", "$9999999999\r\n", "$-2\r\n", &deep, &long] {
            assert!(Parser::default().parse(&mut input.into()).is_err(), "{input:.20}");
        }
    }
}
