//! All keys, or those of a database.

use crate::item::Key;
use crate::store::Store;

impl Store {
    /// About `count` keys of all databases, from a tag on, and where to go on.
    pub fn scan(&self, from: u32, count: usize) -> (impl Iterator<Item = Key<'_>>, Option<u32>) {
        let (places, next) = self.index.scan(from, count);
        let living = move |place| {
            let is_expired = self.segments.header(place).is_expired(self.now);
            (!is_expired).then(|| self.segments.key(place))
        };
        (places.into_iter().filter_map(living), next)
    }

    /// Removes everything in a database.
    pub fn clear(&mut self, database: u8) {
        if self.index.len() == self.len(database) {
            return self.clear_all();
        }
        let mut from = Some(0);
        while let Some(tag) = from {
            let (keys, next) = self.scan(tag, 0);
            let keys = keys.filter(|key| key.database == database);
            let keys: Vec<Box<[u8]>> = keys.map(|key| key.name.into()).collect();
            for name in keys {
                self.remove(Key::new(database, &name));
            }
            from = next;
        }
    }

    /// Removes everything.
    pub fn clear_all(&mut self) {
        self.observed.all_changed();
        let (figures, random) = (self.figures, self.random);
        let observed = std::mem::take(&mut self.observed);
        let effects = self.effects.take();
        *self = Self { figures, random, observed, ..Self::new(self.config, self.now) };
        self.record_clear(effects);
    }
}
