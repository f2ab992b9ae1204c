//! What a session and its connection exchange: input, and the next step.

use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::sync::{oneshot, watch};

use crate::directory::Member;
use crate::login::Login;
use crate::request::Span;
use crate::session::REPLIES;

/// Bytes that have come and were not carried out yet.
#[derive(Default)]
pub struct Input {
    pub buffer: BytesMut,
    /// Up to there, everything is done.
    pub(super) done: usize,
    /// Where the last command begins.
    pub(super) last: usize,
    /// It is not worth looking before there are so many bytes.
    pub needed: usize,
    pub(super) spans: Vec<Span>,
    /// The bytes that preceded the buffer.
    pub(super) discarded: u64,
}

impl Input {
    /// Makes the last command the next one. Not valid after [`Input::tidy`].
    pub fn rewind(&mut self) {
        self.done = self.last;
    }

    /// The total length of the completed requests. The last one is not among them if it blocks.
    pub(crate) fn offset(&self, is_blocked: bool) -> u64 {
        self.discarded + if is_blocked { self.last } else { self.done } as u64
    }

    /// Makes place where requests were that are done.
    pub fn tidy(&mut self) {
        self.buffer.advance(self.done);
        self.discarded += self.done as u64;
        self.needed = self.needed.saturating_sub(self.done);
        self.done = 0;
        // One long request is no reason to keep as much for ever.
        if self.buffer.is_empty() && self.buffer.capacity() > REPLIES {
            self.buffer = BytesMut::new();
        }
    }
}

/// What a connection has to do next.
pub enum Step {
    /// Send the replies, and read on.
    Read,
    /// There is more to carry out, once the replies are sent if there are many.
    Again,
    /// Wait until there is something for the last command.
    Wait(Waiting),
    /// See if that is the password.
    Login(Login),
    /// Open a stream to that node, for the next command.
    Open(Member),
    /// Wait until it is clear which node has the keys of the next command.
    Unsettled,
    /// Wait for the handover to make progress: keys of the next command have not arrived.
    Fetch(watch::Receiver<()>),
    /// Collect the outstanding replies of other nodes before the next command.
    Later,
    /// Wait until the other nodes know this one's subscriptions.
    Subscribed,
    /// Send the replies, and end.
    Close,
}

impl Step {
    /// Whether the last command has not run, and is the next one.
    #[inline]
    pub fn repeats_command(&self) -> bool {
        matches!(self, Self::Open(_) | Self::Unsettled | Self::Fetch(_) | Self::Later)
    }
}

pub struct Waiting {
    /// For [`Session::give_up`](super::Session::give_up).
    pub number: u64,
    pub answer: oneshot::Receiver<Vec<u8>>,
    /// Nothing for ever.
    pub patience: Option<Duration>,
    pub keys: Vec<Box<[u8]>>,
    /// The client wants no reply.
    pub is_muted: bool,
}
