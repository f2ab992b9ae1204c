//! What a session and its connection exchange: input, and the next step.

use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::sync::oneshot;

use crate::protocol::{Args, OwnArgs, Progress, Span, parse, write_request};
use crate::session::{Login, Session};

/// Commands that are carried out before others get their turn.
const AT_ONCE: usize = 64;
/// Replies are sent when they are that long, whatever else there is to do.
const REPLIES: usize = 256 * 1024;

/// Bytes that have come and were not carried out yet.
#[derive(Default)]
pub struct Input {
    pub buffer: BytesMut,
    /// Up to there, everything is done.
    done: usize,
    /// Where the last command begins.
    last: usize,
    /// It is not worth looking before there are so many bytes.
    pub(crate) needed: usize,
    spans: Vec<Span>,
    /// The bytes that preceded the buffer.
    discarded: u64,
}

impl Input {
    /// Passes each complete request and the offset of its end to `run`, until that returns a step.
    /// `session` finds the session within `owner`.
    #[inline]
    pub fn process<T>(
        &mut self,
        owner: &mut T,
        session: impl Fn(&mut T) -> &mut Session,
        mut run: impl FnMut(&mut T, Args, u64) -> Option<Step>,
    ) -> Step {
        if self.buffer.len() < self.needed {
            return Step::Read;
        }
        for _ in 0..AT_ONCE {
            self.last = self.done;
            match parse(&self.buffer, self.done, session(owner).user.is_none(), &mut self.spans) {
                Ok(Progress::Whole(end)) => self.done = end,
                Ok(Progress::Needs(bytes)) => {
                    self.needed = bytes;
                    return Step::Read;
                }
                Err(error) => {
                    session(owner).reply.error(&format!("ERR {error}"));
                    return Step::Close;
                }
            }
            let args = Args::new(&self.buffer, &self.spans);
            if !args.is_empty()
                && let Some(step) = run(owner, args, self.offset(false))
            {
                if matches!(step, Step::Later) {
                    self.rewind();
                }
                return step;
            }
            // After RESET it is a stranger, to whom the lock gives nothing.
            let Session { user, reply, .. } = session(owner);
            if user.is_none() || reply.out.len() > REPLIES {
                break;
            }
        }
        Step::Again
    }

    /// Makes the last command the next one. Not valid after [`Input::tidy`].
    pub fn rewind(&mut self) {
        self.done = self.last;
    }

    /// The last command. Not valid after [`Input::tidy`].
    pub fn last_args(&self) -> Args<'_> {
        Args::new(&self.buffer, &self.spans)
    }

    /// The offsets of the last command in all requests.
    pub fn last_range(&self) -> std::ops::Range<u64> {
        self.offset(true)..self.offset(false)
    }

    /// Replaces the last command, which must then be [rewound](Input::rewind).
    pub fn replace_last(&mut self, args: Args) {
        let mut request = Vec::new();
        write_request(&mut request, args.from(0));
        let rest = self.buffer.split_off(self.done);
        self.buffer.truncate(self.last);
        self.buffer.extend_from_slice(&request);
        (self.done, self.needed) = (self.buffer.len(), 0);
        self.buffer.extend_from_slice(&rest);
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
    /// The last command has not run. It is the next one, once the owner is ready for it.
    Later,
    /// Wait until the other nodes know this one's subscriptions.
    Subscribed,
    /// Send the replies, and end.
    Close,
}

pub struct Waiting {
    /// For [`State::give_up`](crate::State::give_up).
    pub number: u64,
    pub answer: oneshot::Receiver<Vec<u8>>,
    /// Nothing for ever.
    pub patience: Option<Duration>,
    /// The client wants no reply.
    pub is_muted: bool,
    /// For an XREAD with `$`, the command with the IDs that it stands for. A repetition of the
    /// original would miss the entries that were added meanwhile.
    pub pinned: Option<OwnArgs>,
}
