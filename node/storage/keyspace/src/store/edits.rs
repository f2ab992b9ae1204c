//! Looking into collections, and changing values in their place.

use crate::collection::Collection;
use crate::item::{Form, Key};
use crate::object::Object;
use crate::observed::Change;
use crate::store::{Expiry, Store, Value, WrongKind, number};

impl Store {
    /// A collection to look at.
    ///
    /// # Errors
    /// When the key has something else.
    pub fn read<C: Collection>(&mut self, key: Key) -> Result<Option<&C>, WrongKind> {
        match self.get(key) {
            Some(Value::Object(object)) => C::of(object).map(Some).ok_or(WrongKind),
            Some(Value::Text(_)) => Err(WrongKind),
            None => Ok(None),
        }
    }

    /// Changes a collection, if there is one. Without elements, its key goes.
    ///
    /// # Errors
    /// When the key has something else.
    pub fn edit<C: Collection, R>(
        &mut self,
        key: Key,
        change: impl FnOnce(&mut C) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let Some((tag, place, header)) = self.find(key) else { return Ok(None) };
        if header.form != Form::Object {
            return Err(WrongKind);
        }
        self.touch(place, header);
        C::of(self.object_at(place)).ok_or(WrongKind)?;
        self.begin_edits(place);
        let object = &mut *self.objects[number(self.segments.value(place))];
        let before = object.memory();
        let collection = C::of_mut(object).ok_or(WrongKind)?;
        let (edits, length) = (collection.edits(), collection.len());
        let result = change(collection);
        self.observed.grew(key, collection.len().saturating_sub(length));
        let is_changed = collection.edits() != edits;
        let is_empty = !collection.keeps_key();
        self.object_bytes = self.object_bytes + object.memory() - before;
        if is_empty {
            let header = self.segments.header(place);
            self.drop_entry(tag, place, header);
        } else {
            self.record_edits(key, place);
        }
        if is_changed {
            self.observed.changed(key, if is_empty { Change::Emptied } else { Change::Written });
            self.make_room();
        }
        Ok(Some(result))
    }

    /// Changes a collection, which is made if there is none.
    ///
    /// # Errors
    /// When the key has something else.
    pub fn edit_or_create<C: Collection, R>(
        &mut self,
        key: Key,
        change: impl FnOnce(&mut C) -> R,
    ) -> Result<R, WrongKind> {
        if self.find(key).is_none() {
            let mut collection = C::default();
            let result = change(&mut collection);
            self.observed.grew(key, collection.len());
            if collection.keeps_key() {
                self.put_object(key, collection.into_object(), Expiry::Never);
            }
            return Ok(result);
        }
        self.edit(key, change).map(|result| result.expect("the key was found"))
    }

    /// Writes bytes at offsets of a string, which is created or padded with zeros as needed.
    ///
    /// # Errors
    /// When the key has another type.
    pub fn write_text(
        &mut self,
        key: Key,
        writes: &[(usize, impl AsRef<[u8]>)],
    ) -> Result<(), WrongKind> {
        let length = match self.peek(key) {
            Some(Value::Text(text)) => Some(text.len()),
            Some(Value::Object(_)) => return Err(WrongKind),
            None => None,
        };
        let write = |text: &mut Vec<u8>| {
            for (start, bytes) in writes {
                let end = start + bytes.as_ref().len();
                grow(text, end);
                text[*start..end].copy_from_slice(bytes.as_ref());
            }
        };
        self.unrecorded(|store| _ = store.edit_text(key, write));
        self.record_writes(key, length, writes);
        self.make_room();
        Ok(())
    }

    /// Changes a string, which is empty if there is none. The store must not be recording effects.
    pub(crate) fn edit_text<R>(
        &mut self,
        key: Key,
        change: impl FnOnce(&mut Vec<u8>) -> R,
    ) -> Result<R, WrongKind> {
        let found = self.find(key);
        if let Some((_, place, header)) = found
            && header.form == Form::Object
        {
            let object = &mut *self.objects[number(self.segments.value(place))];
            let before = object.memory();
            let Object::Text(text) = object else { return Err(WrongKind) };
            let result = change(&mut text.bytes);
            self.object_bytes = self.object_bytes + object.memory() - before;
            self.touch(place, header);
            self.observed.changed(key, Change::Written);
            self.make_room();
            return Ok(result);
        }
        let flags = self.flags(key);
        let mut text = self.text(key)?.unwrap_or_default().to_vec();
        let result = change(&mut text);
        self.set_flagged(key, &text, flags, Expiry::Keep);
        Ok(result)
    }
}

/// Pads a string to at least `length`. Spare capacity counts toward the memory limit, so it grows
/// by an eighth instead of doubling.
pub(crate) fn grow(text: &mut Vec<u8>, length: usize) {
    if length > text.capacity() {
        text.reserve_exact((length - text.len()).max(text.len() / 8));
    }
    text.resize(text.len().max(length), 0);
}
