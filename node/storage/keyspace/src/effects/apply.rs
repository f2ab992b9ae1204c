//! Applies the effects of another store.

use super::codec::Decoder;
use super::{CLEAR, DELETE, EDIT, EXPIRE, EXTEND, Edit, EffectError, PUT, RENAME, SPLICE, STRING};
use crate::item::{Form, Key};
use crate::object::Object;
use crate::store::{Expiry, Store, grow};

/// No command extends a string further.
const MAX_STRING_BYTES: usize = 512 << 20;

impl Store {
    /// Applies effects to a store that [follows](Store::follow). With `is_partial`, a snapshot is
    /// still being loaded, and changes of keys that it has not provided yet are skipped.
    ///
    /// # Errors
    /// See [`EffectError`].
    pub fn apply(&mut self, effects: &[u8], is_partial: bool) -> Result<(), EffectError> {
        let mut from = Decoder(effects);
        while !from.0.is_empty() {
            if !self.apply_next(&mut from)? && !is_partial {
                return Err(EffectError::Mismatch);
            }
        }
        Ok(())
    }

    /// Returns false if the effect changes a key that is missing.
    fn apply_next(&mut self, from: &mut Decoder) -> Result<bool, EffectError> {
        match from.code()? {
            PUT => self.apply_put(from.key()?, from)?,
            DELETE => _ = self.remove(from.key()?),
            EXPIRE => return Ok(self.expire(from.key()?, from.number()?)),
            EDIT => return self.apply_edits(from.key()?, from),
            SPLICE => return self.apply_splice(from.key()?, from),
            EXTEND => return self.apply_extend(from.key()?, from.size()?),
            RENAME => {
                let (source, target) = (from.key()?, from.key()?);
                if !self.rename(source, target) {
                    // Later edits of the target do not apply to its old value.
                    self.remove(target);
                    return Ok(false);
                }
            }
            CLEAR => {
                // Expiry times are indexed relative to the time at which a store is created.
                self.now = self.expiries.since;
                self.clear_all();
                self.now = 0;
            }
            code => return Err(EffectError::Unknown(code)),
        }
        Ok(true)
    }

    fn apply_put(&mut self, key: Key, from: &mut Decoder) -> Result<(), EffectError> {
        let expiry = match from.number()? {
            0 => Expiry::Never,
            at => Expiry::At(at),
        };
        match from.code()? {
            STRING => {
                let flags = u32::try_from(from.number()?).map_err(|_| EffectError::Malformed)?;
                self.set_flagged(key, from.bytes()?, flags, expiry);
            }
            code => {
                let mut object = Object::of_type(code)?;
                edit(Some(&mut object), from)?;
                self.put_object(key, object, expiry);
            }
        }
        Ok(())
    }

    /// A collection that becomes empty is removed by a separate effect.
    fn apply_edits(&mut self, key: Key, from: &mut Decoder) -> Result<bool, EffectError> {
        let place = self.place_of(key);
        let Some(place) = place else { return edit(None, from).map(|()| false) };
        if self.segments.header(place).form != Form::Object {
            return Err(EffectError::Mismatch);
        }
        let object = self.object_at(place);
        let (before, edited) = (object.memory(), edit(Some(&mut *object), from));
        let after = object.memory();
        self.object_bytes = self.object_bytes + after - before;
        edited.map(|()| true)
    }

    fn apply_extend(&mut self, key: Key, length: usize) -> Result<bool, EffectError> {
        if length > MAX_STRING_BYTES.min(self.longest()) {
            return Err(EffectError::Malformed);
        }
        if self.peek(key).is_none() {
            return Ok(false);
        }
        self.write_text(key, &[(length, b"")]).map(|()| true).map_err(|_| EffectError::Mismatch)
    }

    fn apply_splice(&mut self, key: Key, from: &mut Decoder) -> Result<bool, EffectError> {
        let (start, bytes, length) = (from.size()?, from.bytes()?, from.size()?);
        if self.peek(key).is_none() {
            return Ok(false);
        }
        let splice = |text: &mut Vec<u8>| {
            let end = start.saturating_add(bytes.len());
            let fits = start <= text.len() && end <= length && length <= text.len().max(end);
            if fits {
                grow(text, length);
                text.truncate(length);
                text[start..end].copy_from_slice(bytes);
            }
            fits
        };
        if self.edit_text(key, splice) == Ok(true) { Ok(true) } else { Err(EffectError::Mismatch) }
    }
}

/// Reads a list of edits, and applies them if there is an object.
fn edit(mut object: Option<&mut Object>, from: &mut Decoder) -> Result<(), EffectError> {
    while let Some(edit) = Edit::decode(from)? {
        if object.as_deref_mut().is_some_and(|object| !edit.apply(object)) {
            return Err(EffectError::Mismatch);
        }
    }
    Ok(())
}
