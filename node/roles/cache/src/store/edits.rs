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
        let edits = collection.edits();
        let result = change(collection);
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
            if collection.keeps_key() {
                self.put_object(key, collection.into_object(), Expiry::Never);
            }
            return Ok(result);
        }
        self.edit(key, change).map(|result| result.expect("the key was found"))
    }

    /// Changes a text, which is empty if there is none.
    ///
    /// # Errors
    /// When the key has something else.
    pub fn edit_text<R>(
        &mut self,
        key: Key,
        change: impl FnOnce(&mut Vec<u8>) -> R,
    ) -> Result<R, WrongKind> {
        let found = self.find(key);
        if let Some((_, place, header)) = found
            && header.form == Form::Object
        {
            let original = self.before_splice(place);
            let object = &mut *self.objects[number(self.segments.value(place))];
            let before = object.memory();
            let Object::Text(text) = object else { return Err(WrongKind) };
            let result = change(&mut text.bytes);
            self.object_bytes = self.object_bytes + object.memory() - before;
            self.record_splice(key, place, original);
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
