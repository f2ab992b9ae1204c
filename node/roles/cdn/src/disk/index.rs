//! The responses on disk, by URL, and their eviction order (CLOCK).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::object::Object;
use crate::store::MAX_VARIANTS;

/// File systems allocate space in blocks of about this size.
const ALLOCATION: u64 = 4096;

#[derive(Debug)]
struct Entry {
    key: Arc<[u8]>,
    object: Arc<Object>,
    bytes: u64,
    /// Its hits, in either tier, when the clock hand last passed it.
    seen_hits: u64,
}

impl Entry {
    fn memory(&self) -> u64 {
        self.key.len() as u64 + self.object.weight()
    }
}

#[derive(Debug, Default)]
pub struct Index {
    /// The file IDs of each URL's variants, oldest first.
    ids: HashMap<Arc<[u8]>, Vec<u64>>,
    entries: BTreeMap<u64, Entry>,
    hand: u64,
    /// The newest file when the hand last started over.
    sweep_end: u64,
    stored_bytes: u64,
    /// Space for the files that are being written.
    pub reserved_bytes: u64,
    memory: u64,
    max_memory: u64,
    /// Files that have left the index and must be deleted.
    removed: Vec<u64>,
}

/// The approximate disk space of a response with a body of `length` bytes.
pub fn file_bytes(length: u64, object: &Object) -> u64 {
    (length + object.head_weight()).next_multiple_of(ALLOCATION)
}

impl Index {
    pub fn new(max_memory: u64) -> Index {
        Index { max_memory, ..Index::default() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    pub fn has(&self, id: u64) -> bool {
        self.entries.contains_key(&id)
    }

    pub fn take_removed(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.removed)
    }

    pub fn find(&self, key: &[u8], matches: impl Fn(&Object) -> bool) -> Option<Arc<Object>> {
        let entries = self.ids.get(key)?.iter().rev().filter_map(|id| self.entries.get(id));
        entries.map(|entry| &entry.object).find(|object| matches(object)).cloned()
    }

    pub fn each(&self, mut visit: impl FnMut(&[u8], &Arc<Object>)) {
        self.entries.values().for_each(|entry| visit(&entry.key, &entry.object));
    }

    /// Adds a response whose content is on disk, in place of the one for the same variant.
    pub fn insert(&mut self, key: &[u8], object: Arc<Object>) {
        let Some(body) = object.disk_body() else { return };
        let (id, bytes) = (body.id, file_bytes(body.length, &object));
        // A revalidated response keeps its file.
        let seen_hits = self.detach(id).map_or(0, |entry| entry.seen_hits);
        self.remove_variants(key, |other| other.variant == object.variant);
        if let Some(ids) = self.ids.get(key).filter(|ids| ids.len() >= MAX_VARIANTS) {
            self.remove(ids[0]);
        }
        let entry = Entry { key: key.into(), object, bytes, seen_hits };
        self.stored_bytes += bytes;
        self.memory += entry.memory();
        self.ids.entry(Arc::clone(&entry.key)).or_default().push(id);
        self.entries.insert(id, entry);
    }

    fn detach(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.stored_bytes -= entry.bytes;
        self.memory -= entry.memory();
        let ids = self.ids.get_mut(&entry.key)?;
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            self.ids.remove(&entry.key);
        }
        Some(entry)
    }

    pub fn remove(&mut self, id: u64) {
        if self.detach(id).is_some() {
            self.removed.push(id);
        }
    }

    pub fn remove_variants(&mut self, key: &[u8], matches: impl Fn(&Object) -> bool) {
        while let Some(id) = self.find(key, &matches).and_then(|object| object.disk_id()) {
            self.remove(id);
        }
    }

    /// Evicts until `bytes` more fit within `limit`. Returns false if they never would.
    pub fn make_space(&mut self, bytes: u64, limit: u64) -> bool {
        let available = limit.checked_sub(self.reserved_bytes.saturating_add(bytes));
        if available.is_none() && bytes > 0 {
            return false;
        }
        // Hits continue meanwhile, so each response gets only one second chance.
        let mut chances = self.entries.len();
        while self.stored_bytes > available.unwrap_or(0) || self.memory > self.max_memory {
            // New files have the highest IDs. Without a bound on the sweep, the hand would follow
            // them and never return to the old ones.
            if self.entries.range(self.hand..).next().is_none_or(|(id, _)| *id > self.sweep_end) {
                self.hand = 0;
                self.sweep_end = self.entries.last_key_value().map_or(0, |(id, _)| *id);
            }
            let Some((&id, entry)) = self.entries.range_mut(self.hand..).next() else { break };
            let hits = entry.object.usage.hits();
            if std::mem::replace(&mut entry.seen_hits, hits) == hits || chances == 0 {
                self.remove(id);
            } else {
                chances -= 1;
            }
            self.hand = id.saturating_add(1);
        }
        true
    }
}
