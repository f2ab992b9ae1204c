//! A bounded cache of query results. Each engine decides whether an entry is still valid.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lru::LruCache;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};

/// What an answer takes besides its rows.
const OVERHEAD: usize = 512;

/// A statement with all that its answer depends on but the data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Key([u8; 32]);

impl Key {
    /// For a request that is known by its bytes alone.
    pub fn of_parts(parts: &[&[u8]]) -> Self {
        let mut hash = Context::new(&SHA256);
        for part in parts {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let mut key = [0; 32];
        key.copy_from_slice(hash.finish().as_ref());
        Self(key)
    }
}

/// Answers that a node keeps, of either engine.
pub struct Answers<T> {
    most: usize,
    all: Mutex<All<T>>,
}

struct All<T> {
    kept: LruCache<Key, Entry<T>>,
    bytes: usize,
    /// Queries that are being executed to be kept: others wait for them.
    turns: HashMap<Key, Arc<tokio::sync::Mutex<()>>>,
}

struct Entry<T> {
    answer: Arc<T>,
    since: Instant,
    size: usize,
}

impl<T> Answers<T> {
    /// Keeps answers of so many bytes together.
    pub fn new(most: usize) -> Self {
        let all = All { kept: LruCache::unbounded(), bytes: 0, turns: HashMap::new() };
        Self { most, all: Mutex::new(all) }
    }

    /// The answer, if it was kept for no longer than it may be.
    pub fn get(&self, key: &Key, time: Duration) -> Option<Arc<T>> {
        let mut all = self.all.lock();
        let kept = all.kept.get(key).filter(|kept| kept.since.elapsed() < time);
        kept.map(|kept| Arc::clone(&kept.answer))
    }

    /// Keeps an answer that was asked for at that time, and takes so many bytes.
    pub fn put(&self, key: Key, answer: T, since: Instant, size: usize) {
        let (mut all, size) = (self.all.lock(), size + OVERHEAD);
        all.bytes += size;
        let entry = Entry { answer: Arc::new(answer), since, size };
        if let Some(before) = all.kept.put(key, entry) {
            all.bytes -= before.size;
        }
        while all.bytes > self.most
            && let Some((_, oldest)) = all.kept.pop_lru()
        {
            all.bytes -= oldest.size;
        }
    }

    /// Who has the lock executes the query.
    pub fn turn(&self, key: Key) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.all.lock();
        if all.turns.len() >= 1024 {
            all.turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        }
        all.turns.entry(key).or_default().clone()
    }

    /// Bytes that are kept.
    pub fn bytes(&self) -> usize {
        self.all.lock().bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_answers_make_room() {
        let answers = Answers::new(10_000);
        let put = |number| answers.put(Key([number; 32]), (), Instant::now(), 1005);
        for number in 0..20 {
            put(number);
            put(number);
            // The first one is asked for all the time.
            assert!(answers.get(&Key([0; 32]), Duration::MAX).is_some());
        }
        assert!(answers.bytes() <= 10_000 && answers.bytes() > 5_000);
        assert!(answers.get(&Key([1; 32]), Duration::MAX).is_none());
        assert!(answers.get(&Key([19; 32]), Duration::MAX).is_some());
        assert!(answers.get(&Key([19; 32]), Duration::ZERO).is_none());
    }
}
