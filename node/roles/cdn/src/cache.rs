//! The cache and its keys.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rung_api::Purge;

use crate::disk::{Disk, DiskConfig, PurgePosition};
use crate::fields::Field;
use crate::fill::Fill;
use crate::object::Answer;
use crate::probes::Probes;
use crate::purge::names;
use crate::statistics::{Asset, Counts, Totals, add};
use crate::storable::Policy;
use crate::store::Store;
use crate::turns::{Turn, Turns};

/// Follows the scheme in the keys of [`Policy::Assets`]. Such a request therefore never finds
/// a response that the full policy stored.
const ASSETS_MARK: u8 = b'a';

#[derive(Clone, Copy, Debug)]
pub struct CacheConfig {
    /// Bytes of memory for responses.
    pub memory: u64,
}

/// A request, as far as a cache wants to know.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub app: &'a str,
    pub policy: Policy,
    pub https: bool,
    /// With its port, if it has one: apps write it into links.
    pub host: &'a [u8],
    /// Path and query.
    pub path: &'a [u8],
    pub method: &'a [u8],
    pub fields: &'a [Field<'a>],
}

/// What to do with a request.
pub enum Look {
    /// It is the app's alone.
    Pass,
    Answer(Answer),
    /// The answer is stale but may be served. Revalidate it in the background, with a `GET` that
    /// has none of the client's credentials, conditions or range.
    AnswerAndFetch(Answer, Fill),
    /// Send such an anonymous `GET` in the background, and look again.
    Probe(Fill),
    /// Another request is fetching the response, or its file is being opened. Wait, and look
    /// again.
    Wait(Turn),
    /// Forward the request with its own method, and pass the response to the fill.
    Record(Fill),
}

/// A shared cache of responses.
pub struct Cache {
    pub(crate) store: Store,
    pub(crate) totals: Totals,
    pub(crate) turns: Arc<Turns>,
    pub(crate) probes: Probes,
    /// Bytes of bodies that are on their way in, and how many there may be.
    filling: AtomicU64,
    may_fill: u64,
    /// Memory for the index of the disk tier.
    index_memory: u64,
}

impl Cache {
    pub fn new(config: CacheConfig) -> Arc<Cache> {
        Arc::new(Cache {
            store: Store::new(config.memory),
            totals: Totals::default(),
            turns: Arc::default(),
            probes: Probes::new(),
            filling: AtomicU64::new(0),
            may_fill: config.memory / 4,
            index_memory: config.memory / 2,
        })
    }

    /// Announces [`Cache::open_disk`]. Call it before the first request, so that the files of URLs
    /// that change until then are dropped.
    pub fn expect_disk(&self) {
        self.store.expect_disk();
    }

    /// Opens the disk tier, and returns the last purge that was applied to it. Blocks while it
    /// reads the headers of all files. Responses are written from now on, but none is served from
    /// disk before [`Cache::serve_from_disk`].
    ///
    /// # Errors
    /// When the directory cannot be used. The cache then works in memory only.
    pub fn open_disk(&self, config: DiskConfig) -> io::Result<PurgePosition> {
        let opened = Disk::open(config, self.index_memory);
        self.store.attach(opened.as_ref().ok().map(|(disk, _)| Arc::clone(disk)));
        opened.map(|(_, position)| position)
    }

    /// Declares that the purges which were issued while the process was down have been applied.
    pub fn serve_from_disk(&self) {
        self.store.disk().inspect(|disk| disk.start_serving());
    }

    /// Records on disk that all purges up to `position` have been applied.
    pub fn record_purges(&self, position: PurgePosition) {
        self.store.disk().inspect(|disk| disk.checkpoint(position));
    }

    /// Blocks until the queued writes and deletions are done.
    pub fn flush_disk(&self) {
        self.store.disk().inspect(|disk| disk.flush());
    }

    /// Removes the responses of apps that are gone, or now have another policy. Returns the number
    /// of URLs.
    pub fn retain_apps(&self, policy_of: impl Fn(&str) -> Option<Policy>) -> u64 {
        self.totals.declined().retain(|app, _| policy_of(app) == Some(Policy::Assets));
        self.store.purge(|key, _| {
            let (app, policy) = owner(key);
            policy_of(app) != Some(policy)
        })
    }

    /// By app, the number of responses that only [`Policy::Full`] would have stored.
    pub fn declined(&self) -> BTreeMap<String, u64> {
        self.totals.declined().clone()
    }

    /// Forgets what `purge` names; how many URLs that were.
    pub fn purge(&self, purge: &Purge) -> u64 {
        self.store.purge(|key, page| names(purge, key, page))
    }

    /// Forgets everything.
    pub fn clear(&self) -> u64 {
        self.store.purge(|_, _| true)
    }

    /// Counts a file that was given out in place of the app.
    pub fn served_file(&self, bytes: usize) {
        add(&self.totals.hits, 1);
        add(&self.totals.saved_bytes, bytes as u64);
    }

    pub fn counts(&self) -> Counts {
        let mut counts = self.totals.read(self.store.bytes(), self.store.len());
        self.store.disk().inspect(|disk| disk.add_counts(&mut counts));
        counts
    }

    /// The `most` stored responses that come first when they are sorted by `order`. Looks at
    /// every one.
    pub fn assets<K: Ord>(&self, most: usize, order: impl Fn(&Asset) -> K) -> Vec<Asset> {
        let mut assets = Vec::new();
        self.store.each(|key, object| {
            if let Some((app, _, host, path)) = parts(key) {
                let url = format!("{host}{path}");
                assets.push(object.usage.asset(app.to_owned(), url, object.size()));
            }
        });
        assets.sort_by_cached_key(order);
        assets.truncate(most);
        assets
    }

    /// Bytes of the largest body that is stored.
    pub fn largest(&self) -> u64 {
        self.store.largest().max(self.store.disk().map_or(0, |disk| disk.largest()))
    }

    /// Takes `bytes` of the memory for fills in progress, if that much is left.
    pub(crate) fn reserve_for_fill(&self, bytes: u64) -> bool {
        if self.filling.fetch_add(bytes, Relaxed) + bytes <= self.may_fill {
            return true;
        }
        self.release_from_fill(bytes);
        false
    }

    pub(crate) fn release_from_fill(&self, bytes: u64) {
        self.filling.fetch_sub(bytes, Relaxed);
    }
}

/// What a response is stored under. HTTP and HTTPS are apart: many apps answer the one with
/// the way to the other.
pub(crate) fn key(request: &Request<'_>) -> Vec<u8> {
    let length = request.app.len() + request.host.len() + request.path.len() + 5;
    let mut key = Vec::with_capacity(length);
    key.extend_from_slice(request.app.as_bytes());
    key.extend_from_slice(if request.https { b"\0s" } else { b"\0p" });
    key.extend((request.policy == Policy::Assets).then_some(ASSETS_MARK));
    key.push(0);
    key.extend(request.host.iter().map(u8::to_ascii_lowercase));
    key.push(0);
    key.extend_from_slice(request.path);
    key
}

/// The app and the policy of a key.
pub(crate) fn owner(key: &[u8]) -> (&str, Policy) {
    let mut parts = key.split(|byte| *byte == 0);
    let app = parts.next().and_then(|app| std::str::from_utf8(app).ok()).unwrap_or_default();
    match parts.next() {
        Some([_, ASSETS_MARK]) => (app, Policy::Assets),
        _ => (app, Policy::Full),
    }
}

/// App, scheme, host and path of a key.
pub(crate) fn parts(key: &[u8]) -> Option<(&str, &str, &str, &str)> {
    let mut parts = std::str::from_utf8(key).ok()?.splitn(4, '\0');
    Some((parts.next()?, parts.next()?, parts.next()?, parts.next()?))
}

/// The same URL by the other scheme.
pub(crate) fn other_scheme(key: &[u8]) -> Vec<u8> {
    let mut other = key.to_vec();
    if let Some(end) = key.iter().position(|byte| *byte == 0)
        && let Some(scheme) = other.get_mut(end + 1)
    {
        *scheme = if *scheme == b's' { b'p' } else { b's' };
    }
    other
}

#[cfg(test)]
pub(crate) mod tests;
