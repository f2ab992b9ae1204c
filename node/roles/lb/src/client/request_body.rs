//! The body of a request on its way: read whole before an instance is chosen where it is
//! short, otherwise passed on as it comes. What is kept can be sent again.

use std::io;
use std::task::{Context, Poll, ready};

use rung_budget::Tenant;

use crate::client::spool::{Buffers, Spool};
use crate::protocol::body::BodyFraming;
use crate::protocol::head::BodyLength;
use crate::protocol::rewrite::request_framing;

pub(crate) struct RequestBody<'a> {
    length: BodyLength,
    framing: BodyFraming,
    /// All of it came from the client.
    ended: bool,
    /// What came so far, while `kept_all`; otherwise nothing.
    kept: Spool<'a>,
    kept_all: bool,
    /// Bytes that are kept of a body that is passed on as it comes.
    keep_at_most: u64,
    /// No instance is there yet to pass anything on to.
    gathering: bool,
    /// The end of what is sent again is still to be written.
    end_due: bool,
    /// Bytes that came so far.
    pub received: u64,
}

impl<'a> RequestBody<'a> {
    pub fn new(
        length: BodyLength,
        keep_at_most: usize,
        buffers: &'a Buffers,
        tenant: Tenant,
    ) -> RequestBody<'a> {
        RequestBody {
            length,
            framing: request_framing(length),
            ended: matches!(length, BodyLength::Empty | BodyLength::Known(0)),
            kept: Spool::new(buffers, tenant, keep_at_most, u64::MAX),
            kept_all: true,
            keep_at_most: keep_at_most as u64,
            gathering: false,
            end_due: false,
            received: 0,
        }
    }

    /// The room that it may take, as long as that lives.
    pub fn buffers(&self) -> &'a Buffers {
        self.kept.buffers
    }

    /// All of it came from the client.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Bytes that are still to come, where their number was announced.
    pub fn missing(&self) -> Option<u64> {
        match self.length {
            BodyLength::Known(length) => Some(length.saturating_sub(self.received)),
            _ => None,
        }
    }

    /// Whether another instance can be given all that came so far.
    pub fn can_replay(&self) -> bool {
        self.kept_all
    }

    /// Keeps what comes until [`RequestBody::replay`].
    pub fn gather(&mut self) {
        self.gathering = true;
    }

    /// Ready with whether more can be gathered.
    pub fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        self.kept.poll_room(cx)
    }

    /// The next instance gets what is kept from the beginning.
    pub fn replay(&mut self) {
        self.gathering = false;
        self.kept.rewind();
        self.end_due = self.ended && self.framing == BodyFraming::Chunked;
    }

    /// Whether some of what is kept is still to be sent.
    pub fn is_replaying(&self) -> bool {
        self.end_due || !self.kept.is_drained()
    }

    /// Appends more of what is kept to `out`.
    pub fn poll_replay(&mut self, cx: &mut Context<'_>, out: &mut Vec<u8>) -> Poll<io::Result<()>> {
        const PIECE: usize = 64 * 1024;
        ready!(self.kept.poll_next(cx))?;
        let next = self.kept.next();
        let count = next.len().min(PIECE);
        self.framing.write(&next[..count], out);
        self.kept.consume(count);
        if self.end_due && self.kept.is_drained() {
            self.end_due = false;
            self.framing.finish(out);
        }
        Poll::Ready(Ok(()))
    }

    /// Takes `data` from the client. Unless it is only gathered, it is appended to `out`,
    /// framed for the instance.
    pub fn take(&mut self, data: &[u8], out: &mut Vec<u8>) {
        self.received += data.len() as u64;
        if self.gathering {
            return self.kept.push(data);
        }
        self.framing.write(data, out);
        if !self.kept_all {
            return;
        }
        if self.kept.len() + data.len() as u64 <= self.keep_at_most {
            self.kept.push(data);
            self.kept.skip_all();
        } else {
            self.forget();
        }
    }

    /// The client sent the end.
    pub fn end(&mut self, out: &mut Vec<u8>) {
        if !self.ended {
            self.ended = true;
            if !self.gathering {
                self.framing.finish(out);
            }
        }
    }

    /// It will not be sent again.
    pub fn forget(&mut self) {
        self.kept_all = false;
        self.kept.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn replayed(body: &mut RequestBody<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        body.replay();
        while body.is_replaying() {
            let mut cx = Context::from_waker(Waker::noop());
            assert!(body.poll_replay(&mut cx, &mut out).is_ready());
        }
        out
    }

    #[test]
    fn a_small_body_can_be_sent_again_and_a_large_one_cannot() {
        let buffers = Buffers::new(crate::Limits::buffer_budget(0), None);
        let mut body = RequestBody::new(BodyLength::Chunked, 8, &buffers, Tenant::NODE);
        let mut out = Vec::new();
        body.take(b"abc", &mut out);
        body.take(b"def", &mut out);
        assert!(!body.is_replaying(), "the first instance got it as it came");
        body.end(&mut out);
        assert_eq!(out, b"3\r\nabc\r\n3\r\ndef\r\n0\r\n\r\n");
        assert!(body.can_replay());
        assert_eq!(replayed(&mut body), b"6\r\nabcdef\r\n0\r\n\r\n");
        assert_eq!(replayed(&mut body), b"6\r\nabcdef\r\n0\r\n\r\n");

        let mut body = RequestBody::new(BodyLength::Known(12), 8, &buffers, Tenant::NODE);
        body.take(b"abcdef", &mut out);
        assert!(body.can_replay());
        body.take(b"ghi", &mut out);
        assert!(!body.can_replay() && !body.is_replaying());
        assert_eq!(body.received, 9);
    }

    #[test]
    fn a_body_that_was_gathered_goes_out_as_one_that_comes() {
        let buffers = Buffers::new(crate::Limits::buffer_budget(0), None);
        let mut body = RequestBody::new(BodyLength::Known(12), 8, &buffers, Tenant::NODE);
        let mut out = Vec::new();
        body.gather();
        body.take(b"abcdefghi", &mut out);
        assert_eq!(out, b"");
        // Only a part was gathered; the rest follows it.
        assert_eq!(replayed(&mut body), b"abcdefghi");
        body.take(b"jkl", &mut out);
        body.end(&mut out);
        assert_eq!(out, b"jkl");
        assert!(body.has_ended() && !body.can_replay());
    }
}
