//! Fields with values.

use foldhash::fast::FixedState;
use indexmap::IndexMap;

use crate::collection::{Collection, Cursor, SMALL, heap, table};
use crate::effects::{Edit, Edits};
use crate::object::{Kind, Object};

type Bytes = Box<[u8]>;

#[derive(Clone, Default)]
pub struct Hash {
    fields: IndexMap<Bytes, Bytes, FixedState>,
    /// Bytes of the fields and values.
    payload: usize,
    pub(crate) edits: Edits,
}

impl Hash {
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.fields.get(field).map(|value| &**value)
    }

    /// Whether the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.edits.record(Edit::SetField(field, value));
        self.payload += heap(value.len());
        if let Some(old) = self.fields.get_mut(field) {
            self.payload -= heap(old.len());
            *old = value.into();
            return false;
        }
        self.payload += heap(field.len());
        self.fields.insert(field.into(), value.into());
        true
    }

    /// Whether it was there.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let removed = if self.fields.len() <= SMALL {
            self.fields.shift_remove_entry(field)
        } else {
            self.fields.swap_remove_entry(field)
        };
        let Some((field, value)) = removed else { return false };
        self.edits.record(Edit::Remove(&field));
        self.payload -= heap(field.len()) + heap(value.len());
        if self.fields.len() * 4 < self.fields.capacity() {
            self.fields.shrink_to(self.fields.len() * 2);
        }
        true
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.iter().map(|(field, value)| (&**field, &**value))
    }

    /// The field with that number; which one has it changes with the hash.
    pub fn at(&self, number: usize) -> Option<(&[u8], &[u8])> {
        self.fields.get_index(number).map(|(field, value)| (&**field, &**value))
    }

    pub fn scan(
        &self,
        cursor: Cursor,
        count: usize,
    ) -> (impl Iterator<Item = (&[u8], &[u8])>, Cursor) {
        let (range, next) = cursor.step(self.fields.len(), count);
        (range.filter_map(|number| self.at(number)), next)
    }
}

impl Collection for Hash {
    const KIND: Kind = Kind::Hash;

    fn of(object: &Object) -> Option<&Self> {
        if let Object::Hash(it) = object { Some(it) } else { None }
    }

    fn of_mut(object: &mut Object) -> Option<&mut Self> {
        if let Object::Hash(it) = object { Some(it) } else { None }
    }

    fn into_object(self) -> Object {
        Object::Hash(self)
    }

    fn len(&self) -> usize {
        self.fields.len()
    }

    fn memory(&self) -> usize {
        self.payload + table::<(Bytes, Bytes)>(self.fields.capacity())
    }

    fn edits(&self) -> u32 {
        self.edits.count()
    }
}
