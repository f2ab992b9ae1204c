//! Elements in order, with two ends.

use std::collections::VecDeque;

use crate::collection::{Collection, heap};
use crate::effects::{Edit, Edits};
use crate::object::{Kind, Object};

type Bytes = Box<[u8]>;

#[derive(Clone, Default)]
pub struct List {
    elements: VecDeque<Bytes>,
    /// Bytes of the elements.
    payload: usize,
    pub(crate) edits: Edits,
}

impl List {
    pub fn push_front(&mut self, element: &[u8]) {
        self.edits.record(Edit::PushFront(element));
        self.payload += heap(element.len());
        self.elements.push_front(element.into());
    }

    pub fn push_back(&mut self, element: &[u8]) {
        self.edits.record(Edit::PushBack(element));
        self.payload += heap(element.len());
        self.elements.push_back(element.into());
    }

    pub fn pop_front(&mut self) -> Option<Bytes> {
        let element = self.elements.pop_front()?;
        self.edits.record(Edit::PopFront);
        self.release(heap(element.len()));
        Some(element)
    }

    pub fn pop_back(&mut self) -> Option<Bytes> {
        let element = self.elements.pop_back()?;
        self.edits.record(Edit::PopBack);
        self.release(heap(element.len()));
        Some(element)
    }

    /// Accounts for removed elements that took `bytes`.
    fn release(&mut self, bytes: usize) {
        self.payload -= bytes;
        if self.elements.len() * 4 < self.elements.capacity() {
            self.elements.shrink_to(self.elements.len() * 2);
        }
    }

    pub fn at(&self, index: usize) -> Option<&[u8]> {
        self.elements.get(index).map(|element| &**element)
    }

    /// Whether there is such an element.
    pub fn replace(&mut self, index: usize, element: &[u8]) -> bool {
        let Some(old) = self.elements.get_mut(index) else { return false };
        self.edits.record(Edit::Replace(index, element));
        self.payload = self.payload + heap(element.len()) - heap(old.len());
        *old = element.into();
        true
    }

    /// Inserts before the element with that index.
    pub fn insert(&mut self, index: usize, element: &[u8]) {
        self.edits.record(Edit::Insert(index, element));
        self.payload += heap(element.len());
        self.elements.insert(index, element.into());
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.elements.iter().map(|element| &**element)
    }

    pub fn range(&self, range: std::ops::Range<usize>) -> impl ExactSizeIterator<Item = &[u8]> {
        self.elements.range(range).map(|element| &**element)
    }

    /// Keeps only these elements.
    pub fn trim(&mut self, range: std::ops::Range<usize>) {
        if range == (0..self.elements.len()) {
            return;
        }
        self.edits.record(Edit::Trim(range.start, range.end));
        self.discard(range.end.min(self.len())..self.len());
        self.discard(0..range.start);
    }

    /// Removes up to `most` elements that are equal to one, from the first or the last on.
    pub fn remove(&mut self, element: &[u8], most: usize, from_last: bool) -> usize {
        let length = self.elements.len();
        let index = |distance: usize| if from_last { length - 1 - distance } else { distance };
        let (mut visited, mut removed) = (0, 0);
        // The matches gather behind the other visited elements, and are discarded together.
        while visited < length && removed < most {
            if *self.elements[index(visited)] == *element {
                removed += 1;
            } else if removed > 0 {
                self.elements.swap(index(visited - removed), index(visited));
            }
            visited += 1;
        }
        if removed > 0 {
            self.edits.record(Edit::RemoveEqual { element, count: removed, from_last });
            let start = if from_last { length - visited } else { visited - removed };
            self.discard(start..start + removed);
        }
        removed
    }

    /// Moves only the elements between the range and the nearer end.
    fn discard(&mut self, range: std::ops::Range<usize>) {
        let bytes = self.elements.drain(range).map(|element| heap(element.len())).sum();
        self.release(bytes);
    }
}

impl Collection for List {
    const KIND: Kind = Kind::List;

    fn of(object: &Object) -> Option<&Self> {
        if let Object::List(it) = object { Some(it) } else { None }
    }

    fn of_mut(object: &mut Object) -> Option<&mut Self> {
        if let Object::List(it) = object { Some(it) } else { None }
    }

    fn into_object(self) -> Object {
        Object::List(self)
    }

    fn len(&self) -> usize {
        self.elements.len()
    }

    fn memory(&self) -> usize {
        self.payload + heap(self.elements.capacity() * size_of::<Bytes>())
    }

    fn edits(&self) -> u32 {
        self.edits.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(elements: &str) -> List {
        let mut list = List::default();
        elements.bytes().for_each(|element| list.push_back(&[element]));
        list
    }

    fn text(list: &List) -> String {
        list.iter().map(|element| element[0] as char).collect()
    }

    #[test]
    fn equal_elements_are_removed_from_the_end_that_was_asked_for() {
        for (from_last, most, left) in
            [(false, 2, "bcabc"), (true, 2, "abcbc"), (false, 9, "bcbc"), (true, 0, "abcaabc")]
        {
            let mut it = list("abcaabc");
            let all = if most == 9 { 3 } else { most };
            assert_eq!(it.remove(b"a", most, from_last), all);
            assert_eq!(text(&it), left, "{most} {from_last}");
        }
    }

    #[test]
    fn what_is_trimmed_away_is_not_counted_any_more() {
        let mut it = list("abcdef");
        it.trim(1..3);
        assert_eq!(text(&it), "bc");
        it.trim(0..0);
        assert_eq!((it.len(), it.payload), (0, 0));
    }
}
