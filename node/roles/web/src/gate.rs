//! Whether an instance takes requests, and how many streams it has.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// The door of one instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Door {
    /// It has no process that is healthy.
    Closed,
    Open(SocketAddr),
    /// What has begun is finished, nothing new begins.
    Draining,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Activity {
    responses: u64,
    waits: u64,
}

/// Shared by the instance and by all streams to it.
#[derive(Debug)]
pub(crate) struct Gate {
    door: watch::Sender<Door>,
    pub container_ip: watch::Sender<Option<std::net::IpAddr>>,
    streams: AtomicUsize,
    responses: AtomicU64,
    /// A counter that rises while a load balancer on this node waits for a response.
    waits: AtomicU64,
    /// The relayed requests that wait for a response.
    pub relayed: AtomicUsize,
    /// When a health check first timed out without any response, and `responses` at that time.
    silent_since: Mutex<Option<(Instant, u64)>>,
    left: Notify,
}

impl Gate {
    pub fn new() -> Self {
        Self {
            door: watch::channel(Door::Closed).0,
            container_ip: watch::Sender::default(),
            streams: AtomicUsize::new(0),
            responses: AtomicU64::new(0),
            waits: AtomicU64::new(0),
            relayed: AtomicUsize::new(0),
            silent_since: Mutex::new(None),
            left: Notify::new(),
        }
    }

    pub fn set(&self, door: Door) {
        self.door.send_if_modified(|now| std::mem::replace(now, door) != door);
    }

    pub fn door(&self) -> Door {
        *self.door.borrow()
    }

    pub fn watch(&self) -> watch::Receiver<Door> {
        self.door.subscribe()
    }

    /// Counts a stream in. To be called before the door is looked at, so that
    /// whoever closes the door and then counts misses none.
    pub fn enter(&self) -> Entered<'_> {
        self.streams.fetch_add(1, Ordering::SeqCst);
        Entered(self)
    }

    pub fn streams(&self) -> usize {
        self.streams.load(Ordering::SeqCst)
    }

    /// Records that the instance has sent a part of a response.
    pub fn note_response(&self) {
        self.responses.fetch_add(1, Ordering::Relaxed);
    }

    pub fn note_waiting(&self) {
        self.waits.fetch_add(1, Ordering::Relaxed);
    }

    pub fn activity(&self) -> Activity {
        let [responses, waits] =
            [&self.responses, &self.waits].map(|it| it.load(Ordering::Relaxed));
        Activity { responses, waits }
    }

    /// Whether a health check that timed out has waited behind requests. `before` is from its
    /// start. An instance that stays silent for longer than a request's `timeout` is hung.
    pub fn is_busy(&self, before: Activity, timeout: Duration, now: Instant) -> bool {
        let Activity { responses, waits } = self.activity();
        let mut silent = self.silent_since.lock();
        silent.take_if(|(_, earlier)| *earlier != responses);
        let has_request = waits > before.waits || self.relayed.load(Ordering::Relaxed) > 0;
        responses > before.responses
            || (has_request && now < silent.get_or_insert((now, responses)).0 + timeout)
    }

    /// Resolves when there is no stream.
    pub async fn empty(&self) {
        loop {
            let left = self.left.notified();
            if self.streams() == 0 {
                return;
            }
            left.await;
        }
    }
}

/// A stream that is counted until this is dropped.
pub(crate) struct Entered<'a>(&'a Gate);

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        if self.0.streams.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.left.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_instance_is_busy_only_within_the_timeout_of_a_request() {
        let (gate, start, timeout) = (Gate::new(), Instant::now(), Duration::from_secs(60));
        let check = |second, during: fn(&Gate)| {
            let before = gate.activity();
            during(&gate);
            gate.is_busy(before, timeout, start + Duration::from_secs(second))
        };
        assert!(!check(0, |_| {}));
        assert!(check(5, Gate::note_waiting) && check(60, Gate::note_waiting));
        assert!(!check(65, Gate::note_waiting));
        assert!(check(70, Gate::note_response) && check(75, Gate::note_waiting));
    }
}
