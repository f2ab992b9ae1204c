//! Keys of which somebody wants to know when they change: for WATCH, for clients that wait for
//! an element, for clients that keep copies.

use std::collections::{BTreeMap, HashMap};

use crate::item::Key;

/// The counters of a database restart beyond this number, which drops those no longer in use.
const MAX_COUNTED_KEYS: usize = 16_384;

/// A key by itself.
pub type OwnKey = (u8, Box<[u8]>);

/// What happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Created,
    Written,
    /// Its last element was removed, and the key with it.
    Emptied,
    Removed,
    TtlSet,
    TtlRemoved,
    Expired,
    Evicted,
    /// It was read and does not exist. Only the journal has this.
    Missed,
    /// An event that a command has recorded by name. Only the journal has this.
    Named(&'static str),
}

/// See the [module](self).
#[derive(Default)]
pub struct Observed {
    /// How many observe it.
    keys: HashMap<OwnKey, usize>,
    changed: Vec<OwnKey>,
    /// Every key is observed.
    observes_all: bool,
    /// The store was cleared while every key was observed.
    was_cleared: bool,
    /// Every change in order, for keyspace notifications.
    journal: Option<Vec<(OwnKey, Change)>>,
    /// The counters of [`Observed::count_added`], by database and key.
    added: BTreeMap<u8, BTreeMap<Box<[u8]>, u64>>,
}

impl Observed {
    /// The elements added to a collection since the first call for its key, which need not exist.
    pub fn count_added(&mut self, key: Key) -> u64 {
        let counters = self.added.entry(key.database).or_default();
        if counters.len() > MAX_COUNTED_KEYS {
            counters.clear();
        }
        *counters.entry(key.name.into()).or_default()
    }

    #[inline]
    pub(crate) fn grew(&mut self, key: Key, elements: usize) {
        if elements > 0
            && let Some(counter) =
                self.added.get_mut(&key.database).and_then(|it| it.get_mut(key.name))
        {
            *counter += elements as u64;
        }
    }

    pub fn observe_all(&mut self, is_on: bool) {
        self.observes_all = is_on;
    }

    pub fn keep_journal(&mut self, is_on: bool) {
        self.journal = is_on.then(Vec::new);
    }

    /// Adds to the journal, if one is kept.
    #[inline]
    pub fn record(&mut self, key: Key, change: Change) {
        if let Some(journal) = &mut self.journal {
            journal.push(((key.database, key.name.into()), change));
        }
    }

    #[inline]
    pub fn has_journal_entries(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| !journal.is_empty())
    }

    pub fn take_journal(&mut self) -> Vec<(OwnKey, Change)> {
        self.journal.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Whether the store was cleared since the last call, while every key was observed.
    #[inline]
    pub fn take_cleared(&mut self) -> bool {
        std::mem::take(&mut self.was_cleared)
    }

    /// Its changes are kept from now on, until [`Observed::forget`] was called as often.
    pub fn observe(&mut self, key: Key) {
        *self.keys.entry((key.database, key.name.into())).or_default() += 1;
    }

    pub fn forget(&mut self, key: Key) {
        let key = (key.database, key.name.into());
        if let Some(observers) = self.keys.get_mut(&key) {
            *observers -= 1;
            if *observers == 0 {
                self.keys.remove(&key);
            }
        }
    }

    #[inline]
    pub(crate) fn changed(&mut self, key: Key, change: Change) {
        if !self.keys.is_empty() || self.observes_all {
            self.note(key);
        }
        self.record(key, change);
    }

    fn note(&mut self, key: Key) {
        let key = (key.database, key.name.into());
        if (self.observes_all || self.keys.contains_key(&key)) && self.changed.last() != Some(&key)
        {
            self.changed.push(key);
        }
    }

    pub(crate) fn all_changed(&mut self) {
        self.was_cleared = self.observes_all;
        self.changed.extend(self.keys.keys().cloned());
    }

    /// What has changed since it was asked last.
    #[inline]
    pub fn take_changed(&mut self) -> Vec<OwnKey> {
        std::mem::take(&mut self.changed)
    }
}
