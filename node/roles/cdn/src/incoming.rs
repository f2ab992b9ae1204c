//! The body of a fill: chooses its tier, and accounts for the memory that it takes meanwhile.

use std::sync::Arc;
use std::task::{Context, Poll};

use crate::cache::Cache;
use crate::disk::spill;
use crate::freshness::Use;
use crate::live::{LiveBody, Mode, WINDOW};
use crate::object::{Content, Object};
use crate::statistics::add;

/// With a disk tier, larger bodies are stored only there.
const MAX_MEMORY_BODY: u64 = 4 << 20;

pub(crate) struct Incoming {
    cache: Arc<Cache>,
    key: Box<[u8]>,
    pub object: Arc<Object>,
    live: Arc<LiveBody>,
    /// The mode that was chosen here. The disk writer may switch the body to relaying.
    mode: Mode,
    received: u64,
    /// Its share of the memory for fills.
    reserved: u64,
    is_complete: bool,
}

impl Incoming {
    /// Passes a body on without storing it.
    pub fn relay(cache: &Arc<Cache>, key: &[u8], object: Arc<Object>, live: Arc<LiveBody>) -> Self {
        Incoming {
            cache: Arc::clone(cache),
            key: key.into(),
            object,
            live,
            mode: Mode::Relay,
            received: 0,
            reserved: 0,
            is_complete: false,
        }
    }

    /// Starts to store the live body of `object`. Returns `None` if there is no space, if it was
    /// purged, or if another request is storing the same response.
    pub fn store(
        cache: &Arc<Cache>,
        key: &[u8],
        object: &Arc<Object>,
        epoch: u64,
        now_ms: u64,
    ) -> Option<Self> {
        let Content::Live(live) = &object.content else { return None };
        let length = live.length.unwrap_or(0);
        if length > cache.largest() && object.part.is_none() {
            cache.store.pass(key);
            return None;
        }
        let is_usable = |other: &Object| {
            matches!(other.freshness().good_for(now_ms), Use::Fresh | Use::WhileFetching)
                && other.is_available_soon(0)
        };
        if !cache.store.begin(key, object, epoch, is_usable) {
            return None;
        }
        let mut incoming = Incoming::relay(cache, key, Arc::clone(object), Arc::clone(live));
        incoming.mode = Mode::Memory;
        incoming.make_space(length).then_some(incoming)
    }

    /// Finds space for a body of `length` bytes, in memory or on disk.
    fn make_space(&mut self, length: u64) -> bool {
        let is_large = length > MAX_MEMORY_BODY.min(self.cache.store.largest());
        if is_large && self.object.part.is_some() {
            return false;
        }
        (is_large && self.move_to_disk(length))
            || (length <= self.cache.store.largest() && self.reserve_memory(length))
    }

    fn move_to_disk(&mut self, length: u64) -> bool {
        let Some(disk) = self.cache.store.disk().cloned() else { return false };
        if !self.reserve_memory(WINDOW) {
            return false;
        }
        let Some(reservation) = disk.reserve(length) else { return false };
        spill(&self.cache, &self.key, &self.object, reservation);
        self.mode = Mode::Disk;
        true
    }

    fn reserve_memory(&mut self, total: u64) -> bool {
        let fits = total <= self.reserved || self.cache.reserve_for_fill(total - self.reserved);
        if fits {
            self.reserved = self.reserved.max(total);
        }
        fits
    }

    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.mode == Mode::Memory { Poll::Ready(()) } else { self.live.poll_space(cx) }
    }

    /// Returns false if the rest of the body is not needed.
    pub fn push(&mut self, data: &[u8]) -> bool {
        self.received += data.len() as u64;
        let length = self.live.length;
        if length.is_some_and(|length| self.received > length) {
            return false;
        }
        if length.is_none() && self.mode == Mode::Memory && !self.make_space(self.received) {
            self.cache.store.abandon(&self.key, &self.object);
            self.cache.store.pass(&self.key);
            self.live.set_mode(Mode::Relay);
            self.mode = Mode::Relay;
        }
        self.live.push(data)
    }

    pub fn finish(mut self, now_ms: u64) {
        if self.live.length.is_some_and(|length| length != self.received) {
            return;
        }
        self.is_complete = true;
        self.object.usage.fetched(self.received, now_ms);
        add(&self.cache.totals.fetched_bytes, self.received);
        if let Some(body) = self.live.complete() {
            self.cache.store.finish_in_memory(&self.key, &self.object, body);
        }
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.cache.release_from_fill(self.reserved);
        if !self.is_complete {
            self.cache.store.abandon(&self.key, &self.object);
            self.live.fail();
        }
    }
}
