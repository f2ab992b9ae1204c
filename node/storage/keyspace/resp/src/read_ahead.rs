//! Requests that arrive while a client does not take its replies.
//!
//! Most clients write a whole pipeline before they read. If the server stopped reading whenever its
//! own write blocks, each side would wait for the other.

use std::io;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};

const MAX_BYTES: usize = 64 << 20;
const PIECE_BYTES: usize = 64 << 10;

#[derive(Default)]
pub struct ReadAhead {
    bytes: BytesMut,
    has_ended: bool,
}

impl ReadAhead {
    /// Buffers what `read` has ready. Call it while a write is blocked.
    pub fn fill(
        &mut self,
        cx: &mut Context<'_>,
        mut read: impl FnMut(&mut Context<'_>, &mut BytesMut) -> Poll<io::Result<usize>>,
    ) {
        while !self.has_ended && self.bytes.len() < MAX_BYTES {
            self.bytes.reserve(PIECE_BYTES);
            let Poll::Ready(length) = read(cx, &mut self.bytes) else { break };
            self.has_ended = !matches!(length, Ok(1..));
        }
    }

    /// Moves the next piece to `input` and returns its length, which is 0 after the last request.
    /// `None` if the caller must read from the client.
    pub fn take(&mut self, input: &mut BytesMut) -> Option<usize> {
        let length = self.bytes.len().min(PIECE_BYTES);
        input.extend_from_slice(&self.bytes[..length]);
        self.bytes.advance(length);
        if self.bytes.is_empty() {
            self.bytes = BytesMut::new();
        }
        (length > 0 || self.has_ended).then_some(length)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn it_stops_at_its_limit_and_returns_every_byte_before_the_end() {
        let (mut ahead, mut input) = (ReadAhead::default(), BytesMut::new());
        let cx = &mut Context::from_waker(Waker::noop());
        assert_eq!(ahead.take(&mut input), None);
        ahead.fill(cx, |_, bytes| {
            bytes.extend_from_slice(&[7; PIECE_BYTES]);
            Poll::Ready(Ok(PIECE_BYTES))
        });
        assert_eq!(ahead.take(&mut input), Some(PIECE_BYTES));
        ahead.fill(cx, |_, _| Poll::Ready(Ok(0)));
        while ahead.take(&mut input) != Some(0) {}
        assert_eq!(input.len(), MAX_BYTES);
    }
}
