//! The blobs that a replica lacks, and when to fetch each.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use tokio::time::Instant;

use crate::blob::format::BlobId;
use crate::meta::StoredBlob;

/// The limit of pending blobs, at which the scan pauses, and of lost ones, beyond which only the
/// next scrub retries them.
const MAX_ENTRIES: usize = 20_000;
const MAX_BACKOFF: Duration = Duration::from_secs(30);

struct Entry {
    stored: StoredBlob,
    failures: u32,
}

#[derive(Default)]
pub(super) struct Backlog {
    entries: HashMap<BlobId, Entry>,
    /// The sequence numbers of the entries that are not lost.
    pending: BTreeSet<u64>,
    /// The entries that are not being fetched.
    due: BTreeSet<(Instant, BlobId)>,
}

impl Backlog {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn lost(&self) -> usize {
        self.entries.len() - self.pending.len()
    }

    pub fn fetching(&self) -> usize {
        self.entries.len() - self.due.len()
    }

    pub fn is_full(&self) -> bool {
        self.pending.len() >= MAX_ENTRIES
    }

    pub fn contains(&self, id: BlobId) -> bool {
        self.entries.contains_key(&id)
    }

    /// The lowest missing sequence number that a reachable node may have.
    pub fn first_pending(&self) -> Option<u64> {
        self.pending.first().copied()
    }

    pub fn pending_after(&self, sequence: u64) -> usize {
        self.pending.range(sequence + 1..).count()
    }

    pub fn add(&mut self, stored: StoredBlob) {
        if !self.contains(stored.blob.id) {
            self.entries.insert(stored.blob.id, Entry { stored, failures: 0 });
            self.pending.insert(stored.sequence);
            self.postpone(stored, Duration::ZERO);
        }
    }

    /// The caller must pass the result to `remove`, `postpone` or `failed`.
    pub fn start_next(&mut self, now: Instant) -> Option<StoredBlob> {
        self.due.first().filter(|(at, _)| *at <= now)?;
        let (_, id) = self.due.pop_first()?;
        self.entries.get(&id).map(|entry| entry.stored)
    }

    pub fn remove(&mut self, stored: StoredBlob) {
        self.entries.remove(&stored.blob.id);
        self.pending.remove(&stored.sequence);
    }

    pub fn postpone(&mut self, stored: StoredBlob, delay: Duration) {
        self.due.insert((Instant::now() + delay, stored.blob.id));
    }

    /// Schedules a retry with exponential backoff. Returns whether the blob is newly lost.
    pub fn failed(&mut self, stored: StoredBlob, is_lost: bool, delay: Duration) -> bool {
        let Some(entry) = self.entries.get_mut(&stored.blob.id) else { return false };
        let delay = delay.saturating_mul(1 << entry.failures.min(16)).min(MAX_BACKOFF);
        entry.failures += 1;
        let was_pending = if is_lost {
            self.pending.remove(&stored.sequence)
        } else {
            !self.pending.insert(stored.sequence)
        };
        if self.lost() > MAX_ENTRIES {
            self.remove(stored);
        } else {
            self.postpone(stored, delay);
        }
        is_lost && was_pending
    }
}
