//! A body that is still arriving from the app. Each client reads it at its own pace.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::body::Body;

/// Maximum bytes in memory of a body that is written to disk or only relayed.
pub const WINDOW: u64 = 1 << 20;
/// A range that starts at most this far ahead of the received bytes is worth waiting for.
pub const READ_AHEAD: u64 = 1 << 20;
/// So is a range that will arrive within this time at the current rate.
const MAX_RANGE_WAIT: Duration = Duration::from_secs(2);
/// New clients do not join a body that has been stalled for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Smaller pieces are merged, which bounds the overhead per byte.
const MIN_CHUNK: usize = 16 * 1024;
/// Minimum size of a disk write, except the last.
const MIN_BATCH: u64 = 256 * 1024;

/// Where received bytes go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    Memory,
    /// They leave memory once they are in the file.
    Disk,
    /// The body is not stored. Bytes leave memory once all current readers have them.
    Relay,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Receiving,
    Complete,
    Failed,
}

#[derive(Debug)]
pub struct LiveBody {
    /// The announced length.
    pub length: Option<u64>,
    started: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    mode: Mode,
    phase: Phase,
    /// The bytes in memory, with their offsets. `tail` follows them.
    chunks: VecDeque<(u64, Bytes)>,
    tail: Vec<u8>,
    received: u64,
    last_received: Instant,
    /// Holds the first `written` bytes.
    file: Option<Arc<File>>,
    written: u64,
    /// The position of each reader, and its waker while it waits.
    readers: HashMap<u64, (u64, Option<Waker>)>,
    next_reader: u64,
    producer: Option<Waker>,
    disk_writer: Option<Waker>,
}

/// The next task of the disk writer.
pub enum Batch {
    Write(Vec<Bytes>),
    /// The whole body is in the file.
    Finish,
    Abort,
}

impl State {
    fn memory_start(&self) -> u64 {
        self.chunks.front().map_or(self.tail_start(), |chunk| chunk.0)
    }

    fn tail_start(&self) -> u64 {
        self.received - self.tail.len() as u64
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            let start = self.tail_start();
            self.chunks.push_back((start, std::mem::take(&mut self.tail).into()));
        }
    }

    /// Frees the memory that no reader needs any more, and lets the producer continue.
    fn trim(&mut self) {
        let needed = match self.mode {
            Mode::Memory => return,
            Mode::Disk => self.written,
            Mode::Relay => {
                let slowest = self.readers.values().map(|reader| reader.0).min();
                slowest.unwrap_or(u64::MAX).max(self.written)
            }
        };
        while self.chunks.front().is_some_and(|(start, data)| start + data.len() as u64 <= needed) {
            self.chunks.pop_front();
        }
        if self.has_space() {
            wake(&mut self.producer);
        }
    }

    fn has_space(&self) -> bool {
        self.mode == Mode::Memory || self.received - self.memory_start() < WINDOW
    }

    fn wake_consumers(&mut self) {
        let (received, has_ended) = (self.received, self.phase != Phase::Receiving);
        for (position, waker) in self.readers.values_mut() {
            if has_ended || *position < received {
                wake(waker);
            }
        }
        if has_ended || self.mode == Mode::Relay || self.tail_start() - self.written >= MIN_BATCH {
            wake(&mut self.disk_writer);
        }
    }

    /// The first piece of `range`, which starts within the received bytes, and its end.
    fn piece(&self, range: &Range<u64>) -> Option<(Body, u64)> {
        if range.start < self.memory_start() {
            let end = range.end.min(self.written);
            let file = self.file.clone().filter(|_| range.start < end)?;
            return Some((Body::File(file, range.start..end), end));
        }
        let within = |start: u64, length: usize| {
            (range.start - start) as usize..(range.end - start).min(length as u64) as usize
        };
        let bytes = if range.start >= self.tail_start() {
            Bytes::copy_from_slice(&self.tail[within(self.tail_start(), self.tail.len())])
        } else {
            let after = self.chunks.partition_point(|chunk| chunk.0 <= range.start);
            let (start, data) = self.chunks.get(after.checked_sub(1)?)?;
            data.slice(within(*start, data.len()))
        };
        let end = range.start + bytes.len() as u64;
        Some((Body::Memory(bytes), end))
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl LiveBody {
    pub fn new(length: Option<u64>, mode: Mode) -> Arc<LiveBody> {
        let started = Instant::now();
        let state = State {
            mode,
            phase: Phase::Receiving,
            chunks: VecDeque::new(),
            tail: Vec::new(),
            received: 0,
            last_received: started,
            file: None,
            written: 0,
            readers: HashMap::new(),
            next_reader: 0,
            producer: None,
            disk_writer: None,
        };
        Arc::new(LiveBody { length, started, state: Mutex::new(state) })
    }

    pub fn set_mode(&self, mode: Mode) {
        let mut state = self.state.lock();
        state.mode = mode;
        state.trim();
        state.wake_consumers();
    }

    /// Whether a new client that starts at `offset` would get its first byte soon.
    pub fn arrives_soon(&self, offset: u64) -> bool {
        let state = self.state.lock();
        let per_ms = state.received / (self.started.elapsed().as_millis() as u64).max(1);
        let ahead = READ_AHEAD.max(per_ms.saturating_mul(MAX_RANGE_WAIT.as_millis() as u64));
        state.phase != Phase::Failed
            && state.last_received.elapsed() < STALL_TIMEOUT
            && offset <= state.received.saturating_add(ahead)
    }

    /// Starts to read `range`, whose end is `u64::MAX` if the length is unknown. Returns `None`
    /// if relayed bytes have been dropped.
    pub fn reader(self: &Arc<Self>, range: Range<u64>) -> Option<LiveReader> {
        let mut state = self.state.lock();
        if state.written < state.memory_start() {
            return None;
        }
        let id = state.next_reader;
        state.next_reader += 1;
        state.readers.insert(id, (range.start, None));
        Some(LiveReader { body: Arc::clone(self), id, range })
    }

    /// Ready when the producer may push more.
    pub fn poll_space(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.has_space() {
            return Poll::Ready(());
        }
        state.producer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Appends `data`. Returns false if neither the cache nor a client needs the rest.
    pub fn push(&self, data: &[u8]) -> bool {
        let mut state = self.state.lock();
        state.tail.extend_from_slice(data);
        state.received += data.len() as u64;
        state.last_received = Instant::now();
        if state.tail.len() >= MIN_CHUNK {
            state.seal_tail();
            state.trim();
        }
        state.wake_consumers();
        state.mode != Mode::Relay || !state.readers.is_empty()
    }

    /// Marks the body as complete. Returns it if it is stored in memory.
    pub fn complete(&self) -> Option<Bytes> {
        let mut state = self.state.lock();
        state.seal_tail();
        state.phase = Phase::Complete;
        state.wake_consumers();
        if state.mode != Mode::Memory {
            return None;
        }
        let mut whole = Vec::with_capacity(state.received as usize);
        state.chunks.drain(..).for_each(|chunk| whole.extend_from_slice(&chunk.1));
        let whole = Bytes::from(whole);
        state.chunks.push_back((0, whole.clone()));
        Some(whole)
    }

    /// Readers get an error when they reach the missing bytes.
    pub fn fail(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Failed;
        state.wake_consumers();
    }

    pub fn poll_batch(&self, cx: &mut Context<'_>) -> Poll<Batch> {
        let mut state = self.state.lock();
        let unwritten = state.tail_start() - state.written;
        if state.phase == Phase::Failed || state.mode != Mode::Disk {
            Poll::Ready(Batch::Abort)
        } else if state.phase == Phase::Complete && unwritten == 0 {
            Poll::Ready(Batch::Finish)
        } else if state.phase == Phase::Complete || unwritten >= MIN_BATCH {
            Poll::Ready(Batch::Write(state.chunks.iter().map(|chunk| chunk.1.clone()).collect()))
        } else {
            state.disk_writer = Some(cx.waker().clone());
            Poll::Pending
        }
    }

    /// Records that the first `bytes` of the body are in `file`.
    pub fn written(&self, file: Arc<File>, bytes: u64) {
        let mut state = self.state.lock();
        state.file = Some(file);
        state.written = bytes;
        state.trim();
    }
}

/// One client's position in a [`LiveBody`].
#[derive(Debug)]
pub struct LiveReader {
    body: Arc<LiveBody>,
    id: u64,
    /// The bytes that it has yet to read.
    range: Range<u64>,
}

impl LiveReader {
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Body>>> {
        if self.range.is_empty() {
            return Poll::Ready(Ok(None));
        }
        let cut_off = || Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        let mut state = self.body.state.lock();
        if self.range.start < state.received {
            let Some((piece, end)) = state.piece(&self.range) else { return cut_off() };
            self.range.start = end;
            state.readers.insert(self.id, (end, None));
            state.trim();
            return Poll::Ready(Ok(Some(piece)));
        }
        match state.phase {
            Phase::Complete if self.body.length.is_none() => Poll::Ready(Ok(None)),
            Phase::Complete | Phase::Failed => cut_off(),
            Phase::Receiving => {
                state.readers.insert(self.id, (self.range.start, Some(cx.waker().clone())));
                Poll::Pending
            }
        }
    }
}

impl Drop for LiveReader {
    fn drop(&mut self) {
        let mut state = self.body.state.lock();
        state.readers.remove(&self.id);
        state.trim();
    }
}
