//! What hashes, lists, sets and sorted sets have in common.

use crate::object::{Kind, Object};

/// Collections up to that many entries keep their order when one is removed, and are scanned
/// in one go, as Redis does.
pub(crate) const SMALL: usize = 128;

/// A kind of value that has elements. Without any, its key does not exist.
pub trait Collection: Default {
    const KIND: Kind;

    fn of(object: &Object) -> Option<&Self>;
    fn of_mut(object: &mut Object) -> Option<&mut Self>;
    fn into_object(self) -> Object;
    fn len(&self) -> usize;
    /// Bytes that it takes, about.
    fn memory(&self) -> usize;
    /// A number that differs after each change.
    fn edits(&self) -> u32;

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether its key exists. Only a stream's does without elements.
    fn keeps_key(&self) -> bool {
        Self::KIND == Kind::Stream || !self.is_empty()
    }
}

/// Where a scan of a collection goes on: how many entries, from the first, it has yet to see.
///
/// It goes from the last to the first. Whatever is removed moves others only towards the
/// first, where they are still ahead, and what is added is new and need not be seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor(pub u64);

impl Cursor {
    /// Which entries to return, of so many, and where to go on; at 0 it is done.
    pub(crate) fn step(self, len: usize, count: usize) -> (std::ops::Range<usize>, Cursor) {
        if len <= SMALL {
            return (0..len, Cursor(0));
        }
        let end = if self.0 == 0 { len } else { len.min(self.0 as usize) };
        let start = end.saturating_sub(count.max(1));
        (start..end, Cursor(start as u64))
    }
}

/// What the allocator takes for so many bytes.
pub(crate) fn heap(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { (bytes + 8).next_multiple_of(16).max(32) }
}

/// What a table of entries found by hash takes.
pub(crate) fn table<T>(capacity: usize) -> usize {
    capacity * (size_of::<T>() + size_of::<usize>()) + capacity * 9
}
