//! The requests that a relay has forwarded and may have to send again.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};

/// Beyond this, requests are forgotten, and their session does not survive a failover.
const MAX_BYTES: usize = 1 << 20;
const IDLE_CAPACITY: usize = 4 << 10;

#[derive(Default)]
pub struct Pending {
    bytes: VecDeque<u8>,
    /// The offset of `bytes` in the requests of the current link.
    start: u64,
    /// Ascending end offsets of requests, each with a commit that preceded them.
    sent_after: VecDeque<(u64, u64)>,
}

impl Pending {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn push(&mut self, requests: &[u8], sequence: u64) {
        if requests.is_empty() {
            return;
        }
        if self.bytes.len() + requests.len() > MAX_BYTES {
            self.answered(self.end());
        }
        self.bytes.extend(requests);
        let end = self.end();
        match self.sent_after.back_mut() {
            Some((last, known)) if *known == sequence => *last = end,
            _ => self.sent_after.push_back((end, sequence)),
        }
    }

    /// Forgets the requests before an offset.
    pub fn answered(&mut self, input: u64) {
        let count = input.clamp(self.start, self.end()) - self.start;
        self.bytes.drain(..count as usize);
        self.start += count;
        while self.sent_after.front().is_some_and(|(end, _)| *end <= self.start) {
            self.sent_after.pop_front();
        }
        if self.bytes.is_empty() {
            self.bytes.shrink_to(IDLE_CAPACITY);
        }
    }

    /// A commit that preceded all pending requests.
    pub fn sent_after(&self) -> u64 {
        self.sent_after.iter().map(|(_, sequence)| *sequence).min().unwrap_or(u64::MAX)
    }

    /// All requests from an offset on, unless some were forgotten.
    pub fn into_requests(self, input: u64) -> Option<Vec<u8>> {
        (self.start == input).then(|| self.bytes.into())
    }
}

/// Reads the requests of a link, and adds them to [`Pending`].
pub struct Recorder<'a, R> {
    /// The requests that precede those of `client`.
    first: Bytes,
    client: R,
    pending: &'a Mutex<Pending>,
    sequence: &'a AtomicU64,
    /// Whether the client has closed its side.
    pub has_left: bool,
}

impl<'a, R> Recorder<'a, R> {
    pub fn new(
        first: Vec<u8>,
        client: R,
        pending: &'a Mutex<Pending>,
        sequence: &'a AtomicU64,
    ) -> Self {
        // They are pending even if the link ends before it reads them.
        pending.lock().push(&first, sequence.load(Ordering::Relaxed));
        Self { first: first.into(), client, pending, sequence, has_left: false }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Recorder<'_, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.first.is_empty() {
            let length = self.first.len().min(buffer.remaining());
            buffer.put_slice(&self.first.split_to(length));
            return Poll::Ready(Ok(()));
        }
        let start = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.client).poll_read(cx, buffer));
        let requests = &buffer.filled()[start..];
        self.has_left |= requests.is_empty();
        self.pending.lock().push(requests, self.sequence.load(Ordering::Relaxed));
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unanswered_requests_remain_and_forgotten_ones_are_noticed() {
        let mut pending = Pending::default();
        assert_eq!(pending.sent_after(), u64::MAX);
        pending.push(b"one", 3);
        pending.push(b"two", 5);
        pending.answered(2);
        assert_eq!(pending.sent_after(), 3);
        pending.answered(3);
        assert_eq!(pending.sent_after(), 5);
        assert_eq!(pending.into_requests(3), Some(b"two".to_vec()));

        let mut pending = Pending::default();
        pending.push(&vec![0; MAX_BYTES], 1);
        pending.push(b"more", 2);
        pending.answered(0);
        assert_eq!(pending.into_requests(0), None);
    }
}
