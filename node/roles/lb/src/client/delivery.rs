//! The way of a response's body to its client: passed on at once while the client keeps up,
//! and read ahead of one that does not, so that the instance is free for others.

use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use rung_budget::Tenant;

use crate::client::spool::{Buffers, Spool};
use crate::client::{Client, ClientError};

/// A client that takes nothing for so long is slow. Nothing is copied for those that are
/// only out of step for a moment.
const PATIENCE: Duration = Duration::from_millis(10);

pub(crate) struct Delivery<'a> {
    /// What the instance has said and the client has not taken.
    ahead: Spool<'a>,
    /// Since when the client takes nothing.
    blocked: Option<Instant>,
    /// When reading ahead begins, if the client does not go on by itself.
    pub begin_at: Option<Instant>,
    finished: bool,
    /// Bytes that went to the client.
    pub passed: u64,
}

impl<'a> Delivery<'a> {
    /// Reads at most `most` bytes ahead.
    pub fn new(buffers: &'a Buffers, tenant: Tenant, most: u64) -> Delivery<'a> {
        let ahead = Spool::new(buffers, tenant, 0, most);
        Delivery { ahead, blocked: None, begin_at: None, finished: false, passed: 0 }
    }

    /// Takes the beginning of `data`, which follows what was taken before.
    pub fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut Client,
        data: &[u8],
    ) -> Poll<Result<usize, ClientError>> {
        self.begin_at = None;
        if self.poll_drain(cx, client)?.is_ready()
            && let Poll::Ready(count) = client.poll_write_body(cx, data)?
        {
            self.blocked = None;
            self.passed += count as u64;
            return Poll::Ready(Ok(count));
        }
        if self.ahead.is_empty() {
            let now = Instant::now();
            let begin = *self.blocked.get_or_insert(now) + PATIENCE;
            if now < begin {
                self.begin_at = Some(begin);
                return Poll::Pending;
            }
        }
        if !ready!(self.ahead.poll_room(cx)) {
            // The client wakes the task when it goes on.
            return Poll::Pending;
        }
        let data = &data[..data.len().min(self.ahead.free_bytes())];
        self.ahead.push(data);
        Poll::Ready(Ok(data.len()))
    }

    /// Ready when the client has taken what was read ahead.
    fn poll_drain(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut Client,
    ) -> Poll<Result<(), ClientError>> {
        if self.ahead.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while !self.ahead.is_drained() {
            if let Err(error) = ready!(self.ahead.poll_next(cx)) {
                tracing::error!(role = "lb", %error, "a response cannot be read back from the disk");
                return Poll::Ready(Err(ClientError::Gone));
            }
            let count = ready!(client.poll_write_body(cx, self.ahead.next()))?;
            self.ahead.consume(count);
            self.passed += count as u64;
        }
        self.ahead.clear();
        Poll::Ready(Ok(()))
    }

    /// Sends what is here.
    pub fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut Client,
    ) -> Poll<Result<(), ClientError>> {
        ready!(self.poll_drain(cx, client))?;
        client.poll_flush(cx)
    }

    /// Sends what is here, and then the end.
    pub fn poll_finish(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut Client,
    ) -> Poll<Result<(), ClientError>> {
        ready!(self.poll_drain(cx, client))?;
        if !self.finished {
            self.finished = true;
            client.finish_response()?;
        }
        client.poll_flush(cx)
    }
}
