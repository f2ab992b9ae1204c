//! All keys, or those of a database.

use crate::item::Key;
use crate::lazy_free::lazy_free;
use crate::store::Store;

impl Store {
    /// About `count` keys of all databases, from a tag on, and where to go on.
    pub fn scan(&self, from: u32, count: usize) -> (impl Iterator<Item = Key<'_>>, Option<u32>) {
        self.scan_in(None, from, count)
    }

    /// [`Store::scan`], limited to one database if it is specified.
    pub fn scan_in(
        &self,
        database: Option<u8>,
        from: u32,
        count: usize,
    ) -> (impl Iterator<Item = Key<'_>>, Option<u32>) {
        let (places, next) = self.index.scan(database, from, count);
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
            let (keys, next) = self.scan_in(Some(database), tag, 0);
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
        let mut empty = Self { figures, random, observed, ..Self::new(self.config, self.now) };
        empty.snapshot = self.snapshot.take();
        let bytes = self.own_memory();
        lazy_free(Box::new(std::mem::replace(self, empty)), bytes);
        self.record_clear(effects);
    }
}
