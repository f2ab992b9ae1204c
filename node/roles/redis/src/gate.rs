//! The transport of a session on the primary. Requests come directly from the client, and output
//! stays in a buffer until a round has released it.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use rung_resp::{ReadAhead, Transport};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::link::MAX_OUTPUT_BYTES;
use crate::term::Term;

/// Connections stop reading requests while more effects than this await their commit.
const MAX_PENDING_BYTES: usize = 4 << 20;
const IDLE_CAPACITY: usize = 4 << 10;

/// The output of a session that has not passed the barrier.
///
/// It wakes no reader: one task must poll the session first, and then [`Output::poll_take`].
#[derive(Default)]
pub struct Output {
    bytes: Mutex<Vec<u8>>,
    is_closed: AtomicBool,
    drained: Notify,
}

impl Output {
    /// Marks the end of the session.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Replaces the contents of `buffer` with all output. That is empty only at the end.
    pub fn poll_take(&self, buffer: &mut Vec<u8>) -> Poll<()> {
        buffer.clear();
        buffer.shrink_to(IDLE_CAPACITY);
        std::mem::swap(buffer, &mut self.bytes.lock());
        if buffer.len() >= MAX_OUTPUT_BYTES {
            self.drained.notify_one();
        }
        let is_ready = !buffer.is_empty() || self.is_closed.load(Ordering::Relaxed);
        if is_ready { Poll::Ready(()) } else { Poll::Pending }
    }

    fn is_full(&self) -> bool {
        self.bytes.lock().len() >= MAX_OUTPUT_BYTES
    }
}

pub struct Gate<'a, R> {
    term: &'a Term,
    requests: R,
    ahead: ReadAhead,
    output: &'a Output,
}

impl<'a, R> Gate<'a, R> {
    pub fn new(term: &'a Term, requests: R, output: &'a Output) -> Self {
        Self { term, requests, ahead: ReadAhead::default(), output }
    }
}

impl<R: AsyncRead + Unpin + Send> Transport for Gate<'_, R> {
    async fn receive(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        let effects = self.term.primary.access(|state| state.store.effect_bytes());
        if effects > Some(MAX_PENDING_BYTES) && self.term.barrier().await.is_err() {
            // The term is ending. That interrupts the session, whereas an error would close it.
            return pending().await;
        }
        match self.ahead.take(input) {
            Some(length) => Ok(length),
            None => self.requests.read_buf(input).await,
        }
    }

    async fn send(&mut self, out: &[u8], limit: Duration) -> io::Result<()> {
        let Self { requests, ahead, output, .. } = self;
        while output.is_full() {
            let mut drained = pin!(output.drained.notified());
            let wait = poll_fn(|cx| {
                ahead.fill(cx, |cx, bytes| pin!(requests.read_buf(bytes)).poll(cx));
                drained.as_mut().poll(cx)
            });
            timeout(limit, wait).await?;
        }
        output.bytes.lock().extend_from_slice(out);
        Ok(())
    }
}
