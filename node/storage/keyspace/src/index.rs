//! Finds the place of an entry by 32 bits of its key's hash, the *tag*.
//!
//! The first bits of a tag choose one of many small tables. One that is full is split into
//! two, so growing never stops the others for longer than that takes, some 50 µs. Since the
//! tables are in the order of tags, a scan can go on after any change from the tag where it
//! was, and misses nothing that was there all the time. Sparse tables are merged again.

use hashbrown::HashTable;
use slab::Slab;

use crate::segments::Place;

/// A table with more entries is split. Half of them fit well into one of half the size.
const FULL: usize = 3400;
/// The two halves of a split table are merged when they have fewer entries together.
const SPARSE: usize = FULL / 4;
/// Tables are not split by more bits than that.
const DEEPEST: u8 = 20;

#[derive(Clone, Copy)]
struct Entry {
    tag: u32,
    place: Place,
}

struct Table {
    entries: HashTable<Entry>,
    /// How many first bits the tags of its entries have in common.
    depth: u8,
}

/// See the [module](self).
pub struct Index {
    /// The number of the table for each value of the first `depth` bits.
    directory: Vec<u32>,
    depth: u8,
    tables: Slab<Table>,
    len: usize,
    bytes: usize,
}

fn spread(tag: u32) -> u64 {
    u64::from(tag).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

impl Default for Index {
    fn default() -> Self {
        let table = Table { entries: HashTable::new(), depth: 0 };
        Self {
            directory: vec![0],
            depth: 0,
            tables: Slab::from_iter([(0, table)]),
            len: 0,
            bytes: 0,
        }
    }
}

impl Index {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn bytes(&self) -> usize {
        self.bytes + self.tables.capacity() * size_of::<Table>() + self.directory.capacity() * 4
    }

    /// The value of the first bits of a tag.
    fn slot(&self, tag: u32) -> usize {
        // A shift by 32 bits is none.
        (u64::from(tag) >> (32 - self.depth)) as usize
    }

    #[inline]
    fn table(&self, tag: u32) -> usize {
        self.directory[self.slot(tag)] as usize
    }

    /// The entry with that tag that is the right one.
    #[inline]
    pub fn find(&self, tag: u32, mut is_it: impl FnMut(Place) -> bool) -> Option<Place> {
        let table = &self.tables[self.table(tag)].entries;
        let found = table.find(spread(tag), |entry| entry.tag == tag && is_it(entry.place));
        found.map(|entry| entry.place)
    }

    pub fn insert(&mut self, tag: u32, place: Place) {
        let mut table = self.table(tag);
        if self.tables[table].entries.len() >= FULL && self.tables[table].depth < DEEPEST {
            self.split(table, tag);
            table = self.table(tag);
        }
        let entries = &mut self.tables[table].entries;
        let before = entries.allocation_size();
        entries.insert_unique(spread(tag), Entry { tag, place }, |entry| spread(entry.tag));
        self.bytes = self.bytes + entries.allocation_size() - before;
        self.len += 1;
    }

    /// Tags of the table that begin with a one where those of the other half have a zero move
    /// to a table of their own.
    fn split(&mut self, table: usize, tag: u32) {
        let depth = self.tables[table].depth;
        if depth == self.depth {
            self.directory = self.directory.iter().flat_map(|table| [*table, *table]).collect();
            self.depth += 1;
        }
        let depth = depth + 1;
        let bit = 1 << (32 - u32::from(depth));
        let old = std::mem::replace(&mut self.tables[table].entries, HashTable::new());
        let mut halves =
            [HashTable::with_capacity(old.len() / 2), HashTable::with_capacity(old.len() / 2)];
        self.bytes -= old.allocation_size();
        for entry in old {
            let half = &mut halves[usize::from(entry.tag & bit != 0)];
            half.insert_unique(spread(entry.tag), entry, |entry| spread(entry.tag));
        }
        self.bytes += halves.iter().map(HashTable::allocation_size).sum::<usize>();
        let [zeros, ones] = halves;
        self.tables[table] = Table { entries: zeros, depth };
        let new = self.tables.insert(Table { entries: ones, depth }) as u32;
        // The slots of the half with ones.
        let width = 1_usize << (self.depth - depth);
        let first = ((self.slot(tag) / width) | 1) * width;
        self.directory[first..first + width].fill(new);
    }

    /// The entry is now elsewhere.
    pub fn replace(&mut self, tag: u32, old: Place, new: Place) {
        let table = self.table(tag);
        let entries = &mut self.tables[table].entries;
        if let Some(entry) = entries.find_mut(spread(tag), |entry| entry.place == old) {
            entry.place = new;
        }
    }

    pub fn remove(&mut self, tag: u32, place: Place) {
        let table = self.table(tag);
        let entries = &mut self.tables[table].entries;
        if let Ok(entry) = entries.find_entry(spread(tag), |entry| entry.place == place) {
            entry.remove();
            self.len -= 1;
        }
        while self.merge(tag) {}
    }

    /// Reverses the last split of a tag's table if it is sparse, and returns whether it did.
    fn merge(&mut self, tag: u32) -> bool {
        let number = self.table(tag);
        let (length, depth) = (self.tables[number].entries.len(), self.tables[number].depth);
        if depth == 0 || length >= SPARSE {
            return false;
        }
        let sibling = self.table(tag ^ (1 << (32 - depth)));
        let length = length + self.tables[sibling].entries.len();
        if self.tables[sibling].depth != depth || length >= SPARSE {
            return false;
        }
        let mut entries = HashTable::with_capacity(length);
        for half in [number, sibling].map(|number| self.tables.remove(number).entries) {
            self.bytes -= half.allocation_size();
            for entry in half {
                entries.insert_unique(spread(entry.tag), entry, |entry| spread(entry.tag));
            }
        }
        self.bytes += entries.allocation_size();
        let merged = self.tables.insert(Table { entries, depth: depth - 1 }) as u32;
        let width = 2_usize << (self.depth - depth);
        let first = self.slot(tag) / width * width;
        self.directory[first..first + width].fill(merged);
        true
    }

    /// All entries with that tag.
    pub fn with_tag(&self, tag: u32) -> impl Iterator<Item = Place> {
        let table = &self.tables[self.table(tag)].entries;
        table.iter_hash(spread(tag)).filter(move |it| it.tag == tag).map(|it| it.place)
    }
}

/// One index for each database, so that scanning a small one does not visit the others.
#[derive(Default)]
pub struct Indexes(Vec<Index>);

impl Indexes {
    #[inline]
    pub fn of(&self, database: u8) -> Option<&Index> {
        self.0.get(usize::from(database))
    }

    #[inline]
    pub fn of_mut(&mut self, database: u8) -> &mut Index {
        let number = usize::from(database);
        if self.0.len() <= number {
            self.0.resize_with(number + 1, Index::default);
        }
        &mut self.0[number]
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(Index::len).sum()
    }

    pub fn bytes(&self) -> usize {
        self.0.iter().map(Index::bytes).sum()
    }

    pub fn with_tag(&self, tag: u32) -> impl Iterator<Item = Place> {
        self.0.iter().filter(|index| index.len > 0).flat_map(move |index| index.with_tag(tag))
    }

    /// About `count` entries of one or all databases, with the lowest tags from `from` on, and the
    /// next cursor. A `count` of 0 reads to the end of a table.
    pub fn scan(&self, database: Option<u8>, from: u32, count: usize) -> (Vec<Place>, Option<u32>) {
        let numbers = (0..self.0.len() as u8).filter(|it| database.is_none_or(|only| only == *it));
        let indexes = numbers.filter_map(|number| self.of(number));
        let tables = indexes.map(|index| &index.tables[index.table(from)]);
        let last = from | (u32::MAX >> tables.clone().map(|table| table.depth).max().unwrap_or(0));
        let (mut found, mut next) = (Vec::<Entry>::new(), last.checked_add(1));
        for table in tables {
            found.extend(table.entries.iter().filter(|entry| (from..=last).contains(&entry.tag)));
        }
        if found.len() > count && count > 0 {
            let last = found.select_nth_unstable_by_key(count - 1, |entry| entry.tag).1.tag;
            found.retain(|entry| entry.tag <= last);
            next = last.checked_add(1);
        }
        (found.into_iter().map(|entry| entry.place).collect(), next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::item::{Form, Header};
    use crate::segments::{Queue, Segments};

    fn places(count: usize) -> Vec<Place> {
        let mut segments = Segments::default();
        let header = Header {
            key: 0,
            value: 0,
            form: Form::Text,
            database: 0,
            uses: 0,
            expires: 0,
            used: 0,
        };
        (0..count).map(|_| segments.append(Queue::Main, &header, b"", [b"", b""])).collect()
    }

    #[test]
    fn everything_is_found_while_tables_split_and_a_scan_meets_all_of_it_once() {
        let places = places(50_000);
        let tag = |number: usize| (number as u32).wrapping_mul(0x9E37_79B1);
        let mut indexes = Indexes::default();
        places[..100].iter().zip(0..).for_each(|(it, at)| indexes.of_mut(0).insert(tag(at), *it));
        let index = indexes.of_mut(2);
        for (number, place) in places.iter().enumerate() {
            index.insert(tag(number), *place);
        }
        assert_eq!(index.len(), places.len());
        for (number, place) in places.iter().enumerate() {
            assert_eq!(index.find(tag(number), |it| it == *place), Some(*place));
        }
        let (mut from, mut met) = (Some(0), 0);
        while let Some(start) = from {
            let (found, next) = indexes.scan(None, start, 10);
            met += found.len();
            from = next;
        }
        assert_eq!(met, places.len() + 100);
        let index = indexes.of_mut(2);
        for (number, place) in places.iter().enumerate() {
            index.remove(tag(number), *place);
            assert_eq!(index.find(tag(number), |it| it == *place), None);
        }
        assert_eq!((index.len(), index.tables.len()), (0, 1));
    }

    #[test]
    fn entries_whose_tags_are_equal_do_no_harm() {
        let places = places(5_000);
        let mut index = Index::default();
        places.iter().for_each(|place| index.insert(7, *place));
        assert_eq!(index.with_tag(7).count(), places.len());
        assert_eq!(index.find(7, |it| it == places[4_321]), Some(places[4_321]));
    }
}
