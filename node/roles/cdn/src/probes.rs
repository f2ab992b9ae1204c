//! Which URLs to fetch anonymously, on behalf of clients with credentials.
//!
//! A response to a request with credentials is not stored. If every visitor has an analytics
//! cookie, only such a probe fills the cache, and it proves that the response needs no login.

use std::hash::{BuildHasher, RandomState};

use quick_cache::sync::Cache;

const MAX_URLS: usize = 32 * 1024;
/// The pause after a probe that the app failed to respond to.
pub const RETRY_MS: u64 = 5_000;
/// The pause after a probe whose response was of no use, such as a redirect to the login page.
pub const REFUSED_MS: u64 = 600_000;

#[derive(Clone, Copy, Default, Debug)]
pub struct Probe {
    /// The status that clients with credentials get, if their response is marked for shared caches.
    pub status: Option<u16>,
    /// The earliest time of the next probe.
    pub due_ms: u64,
}

/// By the hash of the cache key. A collision or a lost update only starts or delays a probe.
pub struct Probes {
    urls: Cache<u64, Probe>,
    hasher: RandomState,
}

impl Probes {
    pub fn new() -> Self {
        Self { urls: Cache::new(MAX_URLS), hasher: RandomState::new() }
    }

    pub fn get(&self, key: &[u8]) -> Probe {
        self.urls.get(&self.hasher.hash_one(key)).unwrap_or_default()
    }

    /// Has the next request with credentials start a probe, unless one was refused lately.
    pub fn suggest(&self, key: &[u8], status: u16) {
        self.urls
            .insert(self.hasher.hash_one(key), Probe { status: Some(status), ..self.get(key) });
    }

    pub fn postpone(&self, key: &[u8], due_ms: u64) {
        self.urls.insert(self.hasher.hash_one(key), Probe { due_ms, ..self.get(key) });
    }

    pub fn forget(&self, key: &[u8]) {
        self.urls.remove(&self.hasher.hash_one(key));
    }
}
