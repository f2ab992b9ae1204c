//! The sequence values that a primary has issued, including those of uncommitted transactions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;

/// Generations retained per sequence. An older one continues from its stored value.
const MAX_GENERATIONS: usize = 16;

/// The last issued value of each generation, by the catalog version at which it began.
type Generations = BTreeMap<u64, Option<i64>>;

/// The last value that each sequence has issued. Clones share their state, so that all connections
/// that write to a database issue different values.
///
/// Altering or restoring a sequence begins a new *generation*. A connection uses the generation of
/// the catalog version that it sees, so a rollback returns to the previous one.
#[derive(Clone, Debug, Default)]
pub struct SequenceValues(Arc<Mutex<HashMap<i64, Generations>>>);

impl SequenceValues {
    /// Makes every sequence continue from its stored value.
    pub fn forget(&self) {
        self.0.lock().clear();
    }

    pub(super) fn forget_one(&self, oid: i64) {
        self.0.lock().remove(&oid);
    }

    /// Calls `update` with the last issued value, under a lock.
    pub(super) fn update<T>(
        &self,
        oid: i64,
        version: u64,
        update: impl FnOnce(&mut Option<i64>) -> T,
    ) -> T {
        let mut sequences = self.0.lock();
        let generations = sequences.entry(oid).or_default();
        let since = generations.range(..=version).next_back().map_or(0, |(since, _)| *since);
        update(generations.entry(since).or_default())
    }

    /// Begins a generation that continues from the stored value if `restarts`, and otherwise from
    /// the previous generation.
    pub(crate) fn begin_generation(&self, oid: i64, version: u64, restarts: bool) {
        let mut sequences = self.0.lock();
        let generations = sequences.entry(oid).or_default();
        let last = generations.range(..=version).next_back().and_then(|(_, last)| *last);
        generations.insert(version, last.filter(|_| !restarts));
        while generations.len() > MAX_GENERATIONS {
            generations.pop_first();
        }
    }

    /// Discards the generations of rolled-back changes, before their versions are used again.
    pub(crate) fn discard_after(&self, version: u64) {
        self.0.lock().values_mut().for_each(|it| it.retain(|since, _| *since <= version));
    }
}
