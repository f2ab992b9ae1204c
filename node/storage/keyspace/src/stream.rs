//! Streams: entries in the order of their IDs, and the consumer groups that read them.

mod group;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

pub use group::{Consumer, Group, GroupMut, Pending};

use crate::collection::{Collection, heap};
use crate::effects::{Edit, Edits};
use crate::object::{Kind, Object};

/// An entry's share of a B-tree whose nodes are half full, as appending leaves them.
const ENTRY_OVERHEAD: usize = 64;
/// Approximate trimming removes whole blocks of at most this size, as Redis's defaults do.
pub const BLOCK_ENTRIES: usize = 100;
pub const BLOCK_BYTES: usize = 4096;

/// The ID of an entry: a time in milliseconds and a sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

impl StreamId {
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    pub fn to_bits(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.seq)
    }

    pub fn from_bits(bits: u128) -> Self {
        Self { ms: (bits >> 64) as u64, seq: bits as u64 }
    }

    pub fn successor(self) -> Option<Self> {
        self.to_bits().checked_add(1).map(Self::from_bits)
    }

    pub fn predecessor(self) -> Option<Self> {
        self.to_bits().checked_sub(1).map(Self::from_bits)
    }

    /// An inclusive range. It is empty if the ends are reversed, where a B-tree would panic.
    fn bounds(first: Self, last: Self) -> (Bound<Self>, Bound<Self>) {
        let end = if first <= last { Bound::Included(last) } else { Bound::Excluded(first) };
        (Bound::Included(first), end)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "{}-{}", self.ms, self.seq)
    }
}

/// The field names and values of an entry, alternating. Each is stored behind its length.
#[derive(Clone, Copy)]
pub struct Fields<'a>(pub(crate) &'a [u8]);

impl Fields<'_> {
    /// The stored size.
    pub fn byte_len(self) -> usize {
        self.0.len()
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.0.split_first_chunk()?;
        let (word, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        self.0 = rest;
        Some(word)
    }
}

/// What a stream remembers of entries that it may no longer have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct History {
    /// New entries have greater IDs.
    pub last_id: StreamId,
    /// The greatest ID that was deleted, not counting trimming.
    pub max_deleted_id: StreamId,
    pub entries_added: u64,
}

/// The entries that trimming retains.
#[derive(Clone, Copy, Debug)]
pub enum Retain {
    Newest(usize),
    From(StreamId),
}

/// A stream without its consumer groups.
#[derive(Clone, Default)]
pub struct Log {
    entries: BTreeMap<StreamId, Box<[u8]>>,
    history: History,
}

impl Log {
    pub fn history(&self) -> History {
        self.history
    }

    pub fn get(&self, id: StreamId) -> Option<Fields<'_>> {
        self.entries.get(&id).map(|fields| Fields(fields))
    }

    /// The entries with IDs in an inclusive range.
    pub fn range(
        &self,
        first: StreamId,
        last: StreamId,
    ) -> impl DoubleEndedIterator<Item = (StreamId, Fields<'_>)> + Clone {
        self.entries.range(StreamId::bounds(first, last)).map(|(id, fields)| (*id, Fields(fields)))
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (StreamId, Fields<'_>)> + Clone {
        self.range(StreamId::MIN, StreamId::MAX)
    }

    /// The entries with IDs greater than `id`.
    pub fn after(&self, id: StreamId) -> impl Iterator<Item = (StreamId, Fields<'_>)> + Clone {
        let entries = self.entries.range((Bound::Excluded(id), Bound::Unbounded));
        entries.map(|(id, fields)| (*id, Fields(fields)))
    }

    /// The ID of the first entry, or `0-0`.
    pub fn first_id(&self) -> StreamId {
        self.entries.keys().next().copied().unwrap_or_default()
    }

    /// Whether deletion has left a gap at or after `id`.
    fn has_gap_from(&self, id: StreamId) -> bool {
        let deleted = self.history.max_deleted_id;
        !self.entries.is_empty() && deleted >= self.first_id() && deleted >= id
    }

    /// The number of entries ever added up to and including `id`, if it can be determined.
    fn position_of(&self, id: StreamId) -> Option<u64> {
        let History { last_id, entries_added, .. } = self.history;
        if entries_added == 0 || id == last_id || self.entries.is_empty() && id < last_id {
            return Some(entries_added);
        }
        let trimmed = entries_added.saturating_sub(self.entries.len() as u64);
        let is_known = id < last_id && id <= self.first_id() && !self.has_gap_from(StreamId::MIN);
        is_known.then(|| trimmed + u64::from(id == self.first_id()))
    }
}

/// See the [module](self). Unlike other collections, it exists without entries.
#[derive(Clone, Default)]
pub struct Stream {
    log: Log,
    groups: BTreeMap<Box<[u8]>, Group>,
    /// Bytes of the entries and groups.
    payload: usize,
    pub(crate) edits: Edits,
}

impl Stream {
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Appends an entry. Its ID must be greater than the last one.
    pub fn append<'a>(&mut self, id: StreamId, words: impl Iterator<Item = &'a [u8]> + Clone) {
        let mut fields = Vec::with_capacity(words.clone().map(|word| 4 + word.len()).sum());
        for word in words {
            fields.extend_from_slice(&(word.len() as u32).to_le_bytes());
            fields.extend_from_slice(word);
        }
        self.payload += heap(fields.len()) + ENTRY_OVERHEAD;
        self.edits.record(Edit::Append(id, &fields));
        self.log.entries.insert(id, fields.into());
        self.log.history.last_id = id;
        self.log.history.entries_added = self.log.history.entries_added.saturating_add(1);
    }

    pub fn set_history(&mut self, history: History) {
        self.log.history = history;
        self.edits.record(Edit::SetHistory(history));
    }

    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let Some(fields) = self.log.entries.remove(&id) else { return false };
        self.payload -= heap(fields.len()) + ENTRY_OVERHEAD;
        self.edits.record(Edit::RemoveEntry(id));
        true
    }

    /// Deletes an entry, and returns whether it existed.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let existed = self.remove(id);
        if existed {
            let max_deleted_id = id.max(self.log.history.max_deleted_id);
            self.set_history(History { max_deleted_id, ..self.log.history });
        }
        existed
    }

    /// Removes the oldest entries, and returns their number. With a `limit`, it removes only
    /// whole blocks, and at most that many entries.
    pub fn trim(&mut self, retain: Retain, limit: Option<usize>) -> usize {
        let length = self.log.entries.len();
        let (mut removable, mut block_bytes) = (0, 0);
        for (index, (id, fields)) in self.log.entries.iter().enumerate() {
            let is_retained = match retain {
                Retain::Newest(count) => length - index <= count,
                Retain::From(first) => *id >= first,
            };
            if is_retained || limit.is_some_and(|limit| index >= limit) {
                break;
            }
            let count = index + 1;
            block_bytes += fields.len();
            let ends_block = count - removable == BLOCK_ENTRIES || block_bytes >= BLOCK_BYTES;
            if limit.is_none() || ends_block || count == length {
                (removable, block_bytes) = (count, 0);
            }
        }
        for _ in 0..removable {
            self.remove(self.log.first_id());
        }
        removable
    }

    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    /// Adds a group unless the name is taken, and returns whether it did.
    pub fn add_group(&mut self, name: &[u8], last_id: StreamId, entries_read: Option<u64>) -> bool {
        if self.groups.contains_key(name) {
            return false;
        }
        let mut group = Group::default();
        (group.last_id, group.entries_read) = (last_id, entries_read);
        self.payload += heap(name.len()) + group.memory();
        self.edits.record(Edit::AddGroup(name, last_id, entries_read));
        self.groups.insert(name.into(), group);
        true
    }

    /// Removes a group, and returns whether it existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.groups.remove(name) else { return false };
        self.payload -= heap(name.len()) + group.memory();
        self.edits.record(Edit::RemoveGroup(name));
        true
    }

    /// Changes a group, if it exists.
    pub fn edit_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&Log, &mut GroupMut) -> R,
    ) -> Option<R> {
        let group = self.groups.get_mut(name)?;
        let memory = group.memory();
        let result = change(&self.log, &mut GroupMut { name, group, edits: &mut self.edits });
        self.payload = self.payload + group.memory() - memory;
        Some(result)
    }
}

impl Collection for Stream {
    const KIND: Kind = Kind::Stream;

    fn of(object: &Object) -> Option<&Self> {
        if let Object::Stream(it) = object { Some(it) } else { None }
    }

    fn of_mut(object: &mut Object) -> Option<&mut Self> {
        if let Object::Stream(it) = object { Some(it) } else { None }
    }

    fn into_object(self) -> Object {
        Object::Stream(Box::new(self))
    }

    fn len(&self) -> usize {
        self.log.entries.len()
    }

    fn memory(&self) -> usize {
        // The root of a B-tree is allocated whole.
        heap(size_of::<Self>()) + 6 * ENTRY_OVERHEAD + self.payload
    }

    fn edits(&self) -> u32 {
        self.edits.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64) -> StreamId {
        StreamId { ms, seq: 0 }
    }

    fn stream(entries: u64, value: &[u8]) -> Stream {
        let mut stream = Stream::default();
        (1..=entries).for_each(|ms| stream.append(id(ms), [&b"f"[..], value].into_iter()));
        stream
    }

    #[test]
    fn approximate_trimming_removes_whole_blocks_up_to_the_limit() {
        assert_eq!(stream(250, b"v").trim(Retain::Newest(10), Some(usize::MAX)), 200);
        assert_eq!(stream(250, b"v").trim(Retain::Newest(10), Some(150)), 100);
        assert_eq!(stream(250, b"v").trim(Retain::From(id(999)), Some(usize::MAX)), 250);
        assert_eq!(stream(250, b"v").trim(Retain::From(id(8)), None), 7);
        assert_eq!(stream(20, &[0; BLOCK_BYTES]).trim(Retain::Newest(10), Some(usize::MAX)), 10);
    }

    #[test]
    fn memory_follows_entries_groups_and_pending_entries() {
        let mut stream = stream(50, b"value");
        let entries = stream.memory();
        stream.add_group(b"group", StreamId::MIN, None);
        let group = stream.memory();
        stream.edit_group(b"group", |log, group| {
            assert!(group.touch_consumer(b"a", 1) && group.touch_consumer(b"b", 1));
            assert!(log.iter().all(|(id, _)| group.assign(id, b"a", 1, 1)));
            assert!(log.iter().take(9).all(|(id, _)| group.assign(id, b"b", 2, 2)));
        });
        assert!(entries < group && group + 50 * 32 < stream.memory());
        let removed = stream.edit_group(b"group", |_, group| {
            (group.remove_consumer(b"a"), group.remove_consumer(b"b"))
        });
        assert_eq!((removed, stream.memory()), (Some((Some(41), Some(9))), group));
        stream.remove_group(b"group");
        stream.trim(Retain::Newest(0), None);
        assert_eq!(stream.memory(), Stream::default().memory());
    }
}
