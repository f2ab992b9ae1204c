//! The state that a prefix of the log describes.

use std::time::{SystemTime, UNIX_EPOCH};

use rung_cache::{Config, EffectError, Policy, Store};
use rung_journal::Reader;
use rung_shard::Shard;

use crate::receipts::Receipts;
use crate::record::PubSub;
use crate::scripts::Scripts;
use crate::{ReplicaError, record};

pub struct Follower {
    pub reader: Reader,
    pub store: Store,
    pub receipts: Receipts,
    pub scripts: Scripts,
    pub pubsub: PubSub,
}

impl Follower {
    pub fn new(shard: &Shard, seed: u64) -> Self {
        let reader = Reader::new(shard.clone());
        Self {
            reader,
            store: empty_store(seed),
            receipts: Receipts::default(),
            scripts: Scripts::default(),
            pubsub: PubSub::default(),
        }
    }

    /// Applies the next batch, and returns whether it has reached the end of the log.
    pub async fn advance(&mut self) -> Result<bool, ReplicaError> {
        let batch = self.reader.read().await?;
        if batch.is_reset {
            self.store = empty_store(self.store.config().seed);
            (self.receipts, self.scripts, self.pubsub) = Default::default();
        }
        for entry in batch.entries {
            let (header, effects) = record::decode(&entry.data)?;
            self.store.apply(effects, entry.is_partial)?;
            // The log may start with a snapshot, which lacks the receipts of its own commit.
            if entry.is_partial && header.receipts.is_empty() {
                self.receipts.start_after(header.sequence);
            }
            self.receipts.extend(header.sequence, header.receipts);
            self.scripts.apply(header.scripts);
            self.pubsub = header.pubsub;
        }
        // Its clock is stopped, so this only compacts memory.
        while self.store.tend(0) {}
        Ok(batch.is_current)
    }
}

pub fn empty_store(seed: u64) -> Store {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_millis() as u64);
    let mut store = Store::new(Config { limit: usize::MAX, policy: Policy::NoEviction, seed }, now);
    store.follow();
    store
}

/// Applies any bytes as a record, for fuzzing.
///
/// # Errors
/// When they are not one.
///
/// # Panics
/// When a snapshot of the result does not reproduce it.
pub fn apply_any(bytes: &[u8]) -> Result<(), EffectError> {
    let snapshot = |effects: &[u8]| {
        let (mut store, mut out) = (empty_store(1), Vec::new());
        // Limits the strings that a short effect can create.
        store.configure(1 << 20, Policy::NoEviction);
        store.apply(effects, true)?;
        store.snapshot(0, usize::MAX, &mut out);
        Ok(out)
    };
    let first = snapshot(record::decode(bytes)?.1)?;
    assert_eq!(snapshot(&first).map(|second| second.len()), Ok(first.len()));
    Ok(())
}
