//! Members without order.

use foldhash::fast::FixedState;
use indexmap::IndexSet;

use crate::collection::{Collection, Cursor, SMALL, heap, table};
use crate::effects::{Edit, Edits};
use crate::object::{Kind, Object};

type Bytes = Box<[u8]>;

#[derive(Clone, Default)]
pub struct Set {
    members: IndexSet<Bytes, FixedState>,
    /// Bytes of the members.
    payload: usize,
    pub(crate) edits: Edits,
}

impl Set {
    pub fn contains(&self, member: &[u8]) -> bool {
        self.members.contains(member)
    }

    /// Whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        if self.members.contains(member) {
            return false;
        }
        self.edits.record(Edit::Add(member));
        self.payload += heap(member.len());
        self.members.insert(member.into())
    }

    /// Whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let removed = if self.members.len() <= SMALL {
            self.members.shift_take(member)
        } else {
            self.members.swap_take(member)
        };
        let Some(member) = removed else { return false };
        self.edits.record(Edit::Remove(&member));
        self.payload -= heap(member.len());
        if self.members.len() * 4 < self.members.capacity() {
            self.members.shrink_to(self.members.len() * 2);
        }
        true
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.members.iter().map(|member| &**member)
    }

    /// The member with that number; which one has it changes with the set.
    pub fn at(&self, number: usize) -> Option<&[u8]> {
        self.members.get_index(number).map(|member| &**member)
    }

    pub fn scan(&self, cursor: Cursor, count: usize) -> (impl Iterator<Item = &[u8]>, Cursor) {
        let (range, next) = cursor.step(self.members.len(), count);
        (range.filter_map(|number| self.at(number)), next)
    }
}

impl Collection for Set {
    const KIND: Kind = Kind::Set;

    fn of(object: &Object) -> Option<&Self> {
        if let Object::Set(it) = object { Some(it) } else { None }
    }

    fn of_mut(object: &mut Object) -> Option<&mut Self> {
        if let Object::Set(it) = object { Some(it) } else { None }
    }

    fn into_object(self) -> Object {
        Object::Set(self)
    }

    fn len(&self) -> usize {
        self.members.len()
    }

    fn memory(&self) -> usize {
        self.payload + table::<Bytes>(self.members.capacity())
    }

    fn edits(&self) -> u32 {
        self.edits.count()
    }
}
