//! What was served from here, and for which assets.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};

/// How one stored response was used, also before it was fetched anew.
#[derive(Debug, Default)]
pub struct Usage {
    hits: AtomicU64,
    saved: AtomicU64,
    fetched: AtomicU64,
    used_ms: AtomicU64,
}

impl Usage {
    pub fn hit(&self, bytes: u64, now_ms: u64) {
        self.hits.fetch_add(1, Relaxed);
        self.saved.fetch_add(bytes, Relaxed);
        // A cache line that all threads write costs more than all else here.
        if now_ms.saturating_sub(self.used_ms.load(Relaxed)) >= 1000 {
            self.used_ms.store(now_ms, Relaxed);
        }
    }

    pub fn hits(&self) -> u64 {
        self.hits.load(Relaxed)
    }

    pub fn fetched(&self, bytes: u64, now_ms: u64) {
        self.fetched.fetch_add(bytes, Relaxed);
        self.used_ms.store(now_ms, Relaxed);
    }

    /// Of the asset `app`, `url` with `bytes` bytes.
    pub fn asset(&self, app: String, url: String, bytes: u64) -> Asset {
        Asset {
            app,
            url,
            bytes,
            hits: self.hits.load(Relaxed),
            saved: self.saved.load(Relaxed),
            fetched: self.fetched.load(Relaxed),
            used_ms: self.used_ms.load(Relaxed),
        }
    }
}

/// One stored response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Asset {
    pub app: String,
    /// Host and path.
    pub url: String,
    /// What it takes here.
    pub bytes: u64,
    /// Requests that it answered.
    pub hits: u64,
    /// Bytes of bodies that went to clients from here, and not from the app.
    pub saved: u64,
    /// Bytes of bodies that the app sent for it.
    pub fetched: u64,
    /// When it was last wanted, milliseconds since 1970.
    pub used_ms: u64,
}

/// Everything together since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// Requests that were answered from here.
    pub hits: u64,
    /// Those among them that got an answer past its time.
    pub stale: u64,
    /// Requests that went on to the app, to be kept if that is allowed.
    pub misses: u64,
    /// Requests that went on without being looked at further.
    pub passed: u64,
    /// Requests that waited for what another one fetched.
    pub waited: u64,
    pub saved_bytes: u64,
    pub fetched_bytes: u64,
    /// What is in memory now.
    pub stored_bytes: u64,
    pub stored: u64,
    /// Hits that were served from a file.
    pub disk_hits: u64,
    /// Responses on disk, their size, and its current limit.
    pub disk_stored: u64,
    pub disk_bytes: u64,
    pub disk_limit_bytes: u64,
    /// Files that were damaged or could not be written.
    pub disk_errors: u64,
}

#[derive(Debug, Default)]
pub struct Totals {
    pub hits: AtomicU64,
    pub disk_hits: AtomicU64,
    pub stale: AtomicU64,
    pub misses: AtomicU64,
    pub passed: AtomicU64,
    pub waited: AtomicU64,
    pub saved_bytes: AtomicU64,
    pub fetched_bytes: AtomicU64,
    /// One entry for each app at most.
    declined: Mutex<BTreeMap<String, u64>>,
}

impl Totals {
    pub fn declined(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.declined.lock()
    }

    pub fn read(&self, stored_bytes: u64, stored: u64) -> Counts {
        let get = |counter: &AtomicU64| counter.load(Relaxed);
        Counts {
            hits: get(&self.hits),
            stale: get(&self.stale),
            misses: get(&self.misses),
            passed: get(&self.passed),
            waited: get(&self.waited),
            saved_bytes: get(&self.saved_bytes),
            fetched_bytes: get(&self.fetched_bytes),
            stored_bytes,
            stored,
            disk_hits: get(&self.disk_hits),
            ..Counts::default()
        }
    }
}

pub fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Relaxed);
}
