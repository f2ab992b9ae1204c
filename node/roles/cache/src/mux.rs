//! Multiplexes the sessions of many clients over one stream to another node.
//!
//! A *link* carries one [`Channel`] per client. Its [`Driver`] sends what all channels have queued
//! in one write, so they share packets and system calls. Each channel has its own flow control:
//! the driver never stops reading, and a stalled channel holds at most [`WINDOW`] bytes in each
//! direction. Channels take turns by frames, so a large value does not delay the small ones.

pub mod dial;
mod frame;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use self::frame::{Frame, MAX_PAYLOAD, ProtocolError};

/// The bytes that a channel may send ahead of its reader. Part of the protocol.
const WINDOW: usize = 512 * 1024;
/// The size of reads and writes on the stream.
const BATCH: usize = 64 * 1024;
/// Above the number of clients that a node admits by default.
const MAX_CHANNELS: usize = 16 * 1024;

/// The state that a driver shares with its channels.
#[derive(Default)]
struct Link(Mutex<State>);

#[derive(Default)]
struct State {
    channels: foldhash::HashMap<u64, Buffers>,
    /// The channels that have output, in the order of their turns.
    ready: VecDeque<u64>,
    /// Encoded frames other than data, which are sent first.
    control: BytesMut,
    last_id: u64,
    driver: Option<Waker>,
    is_closed: bool,
}

#[derive(Default)]
struct Buffers {
    input: VecDeque<u8>,
    output: VecDeque<u8>,
    /// Bytes written for which the peer has not returned credit.
    in_flight: usize,
    /// Bytes read for which this side has not returned credit.
    consumed: usize,
    task: Option<Waker>,
    is_closed: bool,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// Removes the first bytes of a queue. An empty queue releases the memory of large values.
fn discard(queue: &mut VecDeque<u8>, count: usize) {
    if count < queue.len() {
        return queue.advance(count);
    }
    queue.clear();
    queue.shrink_to(MAX_PAYLOAD);
}

impl Buffers {
    fn close(&mut self) {
        self.is_closed = true;
        wake(&mut self.task);
    }
}

impl Link {
    /// Returns `None` if the link is closed or full. Only the dialing side opens channels.
    fn open(self: &Arc<Self>, header: &[u8]) -> Option<Channel> {
        let mut state = self.0.lock();
        if state.is_closed || state.channels.len() >= MAX_CHANNELS {
            return None;
        }
        state.last_id += 1;
        let id = state.last_id;
        state.channels.insert(id, Buffers::default());
        state.send_control(id, Frame::Open(header));
        Some(Channel { link: Arc::clone(self), id })
    }
}

impl State {
    fn send_control(&mut self, id: u64, frame: Frame) {
        frame.encode(id, &mut self.control);
        wake(&mut self.driver);
    }

    /// Applies a frame of the peer. Returns the header of a new channel.
    fn apply<'a>(&mut self, id: u64, frame: Frame<'a>) -> Result<Option<&'a [u8]>, ProtocolError> {
        let is_full = self.channels.len() >= MAX_CHANNELS;
        match (frame, self.channels.get_mut(&id)) {
            (Frame::Open(_), _) if id <= self.last_id => return Err(ProtocolError::ReusedId(id)),
            (Frame::Open(_), _) if is_full => self.send_control(id, Frame::Close),
            (Frame::Open(header), _) => {
                self.last_id = id;
                self.channels.insert(id, Buffers::default());
                return Ok(Some(header));
            }
            // This side has closed the channel while the frame was in flight.
            (_, None) => {}
            (Frame::Data(bytes), Some(channel)) => {
                if channel.consumed + channel.input.len() + bytes.len() > WINDOW {
                    return Err(ProtocolError::FlowControl(id));
                }
                channel.input.extend(bytes);
                wake(&mut channel.task);
            }
            (Frame::Credit(bytes), Some(channel)) => {
                if bytes > channel.in_flight - channel.output.len() {
                    return Err(ProtocolError::FlowControl(id));
                }
                channel.in_flight -= bytes;
                wake(&mut channel.task);
            }
            (Frame::Close, Some(channel)) => channel.close(),
        }
        Ok(None)
    }

    /// Encodes the next write, with one frame per turn of a channel.
    fn fill(&mut self, batch: &mut BytesMut) {
        batch.extend_from_slice(&std::mem::take(&mut self.control));
        while batch.len() < BATCH
            && let Some(id) = self.ready.pop_front()
        {
            let Some(Buffers { output, .. }) = self.channels.get_mut(&id) else { continue };
            let length = output.chunk().len().min(MAX_PAYLOAD);
            Frame::Data(&output.chunk()[..length]).encode(id, batch);
            discard(output, length);
            if !output.is_empty() {
                self.ready.push_back(id);
            }
        }
    }
}

/// An ordered byte stream within a link. Dropping it closes it and discards unsent bytes.
pub struct Channel {
    link: Arc<Link>,
    id: u64,
}

impl Channel {
    /// Appends the bytes that have arrived. Returns 0 once the channel or its link is closed.
    pub fn poll_read(&mut self, cx: &Context<'_>, buffer: &mut BytesMut) -> Poll<usize> {
        let mut state = self.link.0.lock();
        let Some(channel) = state.channels.get_mut(&self.id) else { return Poll::Ready(0) };
        let length = channel.input.chunk().len();
        if length == 0 && !channel.is_closed {
            channel.task = Some(cx.waker().clone());
            return Poll::Pending;
        }
        buffer.extend_from_slice(channel.input.chunk());
        discard(&mut channel.input, length);
        channel.consumed += length;
        if channel.consumed >= WINDOW / 4 {
            let credit = Frame::Credit(std::mem::take(&mut channel.consumed));
            state.send_control(self.id, credit);
        }
        Poll::Ready(length)
    }

    /// Queues as many bytes as the window allows.
    pub fn poll_write(&mut self, cx: &Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let state = &mut *self.link.0.lock();
        let Some(channel) = state.channels.get_mut(&self.id).filter(|it| !it.is_closed) else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        if channel.in_flight == WINDOW {
            channel.task = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let length = bytes.len().min(WINDOW - channel.in_flight);
        if channel.output.is_empty() && length > 0 {
            state.ready.push_back(self.id);
            wake(&mut state.driver);
        }
        channel.output.extend(&bytes[..length]);
        channel.in_flight += length;
        Poll::Ready(Ok(length))
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        let mut state = self.link.0.lock();
        state.channels.remove(&self.id);
        state.send_control(self.id, Frame::Close);
    }
}

/// Moves frames between a link and its stream. Dropping it closes all channels.
///
/// Each poll of its task calls [`Driver::receive`] and then [`Driver::send`]. Both work until they
/// would block, and register the task's waker.
#[derive(Default)]
pub struct Driver {
    link: Arc<Link>,
    input: BytesMut,
    output: BytesMut,
}

impl Driver {
    pub fn receive(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncRead + Unpin),
        mut accept: impl FnMut(&[u8], Channel),
    ) -> io::Result<()> {
        // `send` follows, so channels need not wake this task.
        self.link.0.lock().driver = None;
        loop {
            self.input.reserve(BATCH);
            let read = pin!(stream.read_buf(&mut self.input)).poll(cx);
            let Poll::Ready(read) = read else { return Ok(()) };
            if read? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            while let Some((id, frame, length)) = Frame::decode(&self.input)? {
                let opened = self.link.0.lock().apply(id, frame)?;
                if let Some(header) = opened {
                    accept(header, Channel { link: Arc::clone(&self.link), id });
                }
                self.input.advance(length);
            }
        }
    }

    pub fn send(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        self.link.0.lock().driver = Some(cx.waker().clone());
        loop {
            if self.output.is_empty() {
                self.link.0.lock().fill(&mut self.output);
            }
            if self.output.is_empty() {
                return Ok(());
            }
            match Pin::new(&mut *stream).poll_write(cx, &self.output)? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(written) => self.output.advance(written),
                Poll::Pending => return Ok(()),
            }
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let mut state = self.link.0.lock();
        state.is_closed = true;
        state.channels.values_mut().for_each(Buffers::close);
    }
}

/// Receives arbitrary bytes as a link, for a fuzzer. Frames survive a round trip, and no channel
/// buffers more than its window.
pub fn parse_any_link(mut bytes: &[u8]) {
    if let Ok(Some((id, frame, length))) = Frame::decode(bytes) {
        let mut encoded = BytesMut::new();
        frame.encode(id, &mut encoded);
        assert_eq!(encoded[..], bytes[..length]);
    }
    let (mut driver, mut channels) = (Driver::default(), Vec::new());
    let cx = &mut Context::from_waker(Waker::noop());
    assert!(driver.receive(cx, &mut bytes, |_, channel| channels.push(channel)).is_err());
    assert!(driver.link.0.lock().channels.values().all(|it| it.input.len() <= WINDOW));
}
